import assert from 'node:assert/strict';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import '@tensorflow/tfjs-backend-cpu';
import { tf } from '../tf.ts';

describe('tf.loadLayersModel', () => {
  let directory: string;
  before(async () => {
    tf.env().set('PROD', true); // silence warnings
    await tf.setBackend('cpu');
    directory = await mkdtemp(path.join(tmpdir(), 'hayate-model-'));
    const config = { name: 'dense', units: 1, batch_input_shape: [null, 2] };
    const topology = { class_name: 'Sequential', config: { name: 'all', layers: [{ class_name: 'Dense', config }] } };
    const manifest = [
      { paths: ['a.bin'], weights: [{ name: 'dense/kernel', shape: [2, 1], dtype: 'float32' }] },
      { paths: ['b.bin'], weights: [{ name: 'dense/bias', shape: [1], dtype: 'float32' }] },
    ];
    await writeFile(path.join(directory, 'a.bin'), Float32Array.of(2, 3));
    await writeFile(path.join(directory, 'b.bin'), Float32Array.of(0.5));
    for (const version of ['2.15.0', '3.5.0']) {
      const modelTopology = { keras_version: version, model_config: topology };
      const text = JSON.stringify({ modelTopology, weightsManifest: manifest });
      await writeFile(path.join(directory, `${version}.json`), text);
    }
  });
  after(() => rm(directory, { recursive: true }));

  const load = (name: string) => tf.loadLayersModel(pathToFileURL(path.join(directory, name)).href);

  it('loads layers and weights from a file URL', async () => {
    const { weights } = await load('2.15.0.json');
    assert.deepEqual(
      weights.map((weight) => [...weight.read().dataSync()]),
      [[2, 3], [0.5]],
    );
  });

  it('rejects relative URLs and Keras 3 models with advice', async () => {
    await assert.rejects(
      tf.loadLayersModel('file://./model.json'),
      /write new URL\('\.\/model\.json', import\.meta\.url\)/,
    );
    await assert.rejects(load('3.5.0.json'), /Keras 3\.5\.0 saved .* load the weights with initialWeights/);
  });
});
