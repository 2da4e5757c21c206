import assert from 'node:assert/strict';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { safetensorsHeader } from '../../checkpoint/format.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allocateState } from '../../checkpoint/state-buffer.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { weightOrigins } from '../../graph/named-weights.ts';
import type { StateTensor } from '../../graph/saved-model.ts';
import { placeWeights } from '../../graph/weight-names.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { layerTree } from '../../layers/layer-tree.ts';
import { initialize } from '../../rank/compute/initialize.ts';
import type { Context } from '../../rank/context.ts';
import { initializeWeights } from '../../rank/weights/initial-weights.ts';
import { writeModel } from '../export/write-model.ts';
import { matchMessages, matchWeights } from './initial-weights.ts';
import { readWeights } from './read-weights.ts';
import { materialize } from './testing/materialize.ts';

import '@tensorflow/tfjs-backend-cpu';

const loadWeights = async (source: string, directory: string) =>
  await Array.fromAsync(await readWeights(source, directory), materialize);

const tensor = (name: string, ...data: number[]): StateTensor => ({
  name,
  shape: [data.length],
  data: Float32Array.from(data),
});

/** The model below has a generated layer name, as if the process had built other layers first. */
const layer = (className: string, name: string) => ({ class_name: className, config: { name } });
const model = {
  layers: {
    topology: {
      class_name: 'Sequential',
      config: { layers: [layer('Dense', 'dense_Dense7'), layer('Dense', 'head')] },
    },
    weights: [
      { name: 'dense1/bias', layersName: 'dense_Dense7/bias' },
      { name: 'head/bias', layersName: 'head/bias' },
    ],
  },
  tensors: new Map([tensor('dense1/bias', 1, 2), tensor('head/bias', 0.5)].map((each) => [each.name, each])),
};

describe('initial weights', () => {
  let folder: string;
  before(async () => {
    folder = await mkdtemp(path.join(tmpdir(), 'hayate-weights-'));
    await writeModel(folder, model, ['tfjs', 'safetensors'], defaultStorage);
  });
  after(() => rm(folder, { recursive: true }));

  it('have the same names in both formats, regardless of generated layer names', async () => {
    const expected = [...model.tensors.values()];
    for (const file of ['model.json', 'model.safetensors'])
      assert.deepEqual(await loadWeights(file, folder), expected, file);
  });

  it('lose the model name prefix that Keras 3 adds', () => {
    const topology = { model_config: { class_name: 'Sequential', config: { layers: [layer('Dense', 'head')] } } };
    assert.deepEqual(
      placeWeights(topology, ['sequential/head/kernel', 'head/bias']).map(({ name }) => name),
      ['head/kernel', 'head/bias'],
    );
  });

  it('are resolved relative to the program, not the working directory', async () => {
    const tensors = [...model.tensors.values()];
    const state = allocateState({ tensors });
    const training = { program: { module: path.join(folder, 'train.ts') } };
    const config = { rank: 0, training, checkpoint: { directory: 'checkpoints' } };
    const context = { config, environment: {}, log: { info() {} } } as unknown as Context;
    const compute = { initialize: initialize.bind(undefined, { initializers: { tensors: [] }, model: model.layers }) };
    const plan = { name: './model.safetensors', refersToBase: false, shares: undefined };
    await initializeWeights(context, compute, state, plan, { allGather: async (_, own) => [own] });
    assert.deepEqual(state.tensors, tensors);
  });

  it('are found in wrapped layers, such as the two LSTMs of a bidirectional layer', async () => {
    await tf.setBackend('cpu');
    const model = tf.sequential({
      layers: [
        tf.layers.bidirectional({
          inputShape: [3, 2],
          layer: tf.layers.lstm({ units: 2 }),
          mergeMode: 'concat',
        }),
        tf.layers.dense({ units: 1, name: 'block/last' }),
      ],
    });
    const file = path.join(folder, 'plain.json');
    const saved = tf.io.withSaveHandler(async ({ modelTopology, weightSpecs, weightData }) => {
      await writeFile(path.join(folder, 'plain.bin'), new Uint8Array(weightData as ArrayBuffer));
      const weightsManifest = [{ paths: ['plain.bin'], weights: weightSpecs }];
      await writeFile(file, JSON.stringify({ modelTopology, weightsManifest }));
      return { modelArtifactsInfo: { dateSaved: new Date(), modelTopologyType: 'JSON' } };
    });
    await model.save(saved);
    const names = new Map(
      [...weightOrigins(layerTree(model)).values()].map(({ name }, at) => [name, model.getWeights()[at]]),
    );
    const read = await loadWeights(file, folder);
    assert.deepEqual(
      read.map(({ name, data }) => [name, ...data]),
      [...names].map(([name, tensor]) => [name, ...(tensor as Tensor).dataSync()]),
    );
  });

  it('can be loaded over HTTP', async () => {
    const server = createServer(({ url = '' }, response) => {
      readFile(path.join(folder, path.basename(url))).then(
        (content) => response.writeHead(200).end(content),
        () => response.writeHead(404).end(),
      );
    });
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
    try {
      const base = `http://127.0.0.1:${(server.address() as AddressInfo).port}/models`;
      assert.deepEqual(await loadWeights(`${base}/model.json`, '/'), [...model.tensors.values()]);
      await assert.rejects(readWeights(`${base}/other.json`, '/'), /other\.json: the server responded with 404/);
    } finally {
      server.close();
    }
  });

  it('are read with range requests, and only on demand', async () => {
    const content = await readFile(path.join(folder, 'model.safetensors'));
    let maxEnd = 0;
    await using server = createServer(({ headers, url }, response) => {
      // A presigned URL gives no access to the model.json beside the file.
      if (url !== '/m.safetensors') return void response.writeHead(403).end();
      const [first, last] = headers.range!.match(/\d+/g)!.map(Number) as [number, number];
      maxEnd = Math.max(maxEnd, last + 1);
      response.writeHead(206, { 'content-range': `bytes ${first}-${last}/${content.length}` });
      response.end(content.subarray(first, last + 1));
    });
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
    const opened = await readWeights(`http://127.0.0.1:${(server.address() as AddressInfo).port}/m.safetensors`, '/');
    assert.equal(maxEnd, content.length - 12);
    assert.deepEqual(await Array.fromAsync(opened, materialize), [...model.tensors.values()]);
  });

  it('survive a failed range request, and restart the job if the server is unavailable', async () => {
    const content = await readFile(path.join(folder, 'model.safetensors'));
    let requests = 0;
    await using server = createServer(({ headers }, response) => {
      if (++requests === 1) return void response.destroy();
      if (requests === 2 || requests === 4) return void response.writeHead(503).end();
      const [first, last] = headers.range!.match(/\d+/g)!.map(Number) as [number, number];
      response.writeHead(206, { 'content-range': `bytes ${first}-${last}/${content.length}` });
      response.end(content.subarray(first, last + 1));
    });
    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/m.safetensors`;
    await assert.rejects(readWeights(url, '/'), { name: 'StorageError', code: 'failed' });
    await assert.rejects(readWeights(url, '/'), { name: 'StorageError', code: 'failed', message: /503/ });
    assert.deepEqual(await loadWeights(url, '/'), [...model.tensors.values()]);
  });

  it('are dequantized as in TensorFlow.js, across the shards of a model.json', async () => {
    await tf.setBackend('cpu');
    const weights = [
      { name: 'a', shape: [3], dtype: 'float32', quantization: { dtype: 'uint8', scale: 0.1, min: -3 } },
      { name: 'count', shape: [1], dtype: 'int32' },
      { name: 'b', shape: [2], dtype: 'float32', quantization: { dtype: 'uint16', scale: 0.01, min: 1 } },
      { name: 'c', shape: [2], dtype: 'float32', quantization: { dtype: 'float16' } },
    ];
    const bytes = Uint8Array.from({ length: 15 }, (_, at) => 17 * at);
    await writeFile(path.join(folder, 'q1'), bytes.subarray(0, 8));
    await writeFile(path.join(folder, 'q2'), bytes.subarray(8));
    const json = { modelTopology: {}, weightsManifest: [{ paths: ['q1', 'q2'], weights }] };
    await writeFile(path.join(folder, 'quantized.json'), JSON.stringify(json));
    const expected = tf.io.decodeWeights(bytes.buffer, weights as never);
    assert.deepEqual(
      (await loadWeights('quantized.json', folder)).map(({ data }) => data),
      ['a', 'b', 'c'].map((name) => expected[name]!.dataSync()),
    );
  });

  it('are transposed correctly for any chunk size', async () => {
    await tf.setBackend('cpu');
    const data = Float32Array.from({ length: 60 }, (_, at) => at);
    for (let size = 1; size <= 60; size++) {
      async function* chunks() {
        for (let at = 0; at < 60; at += size) yield data.subarray(at, at + size);
      }
      const read = await materialize({ name: '', shape: [5, 4, 3], transposed: { outputs: 3, inputs: 4 }, chunks });
      assert.deepEqual(read.data, tf.transpose(tf.tensor(data, [3, 4, 5])).dataSync());
    }
  });

  it('can be sharded across files with an index', async () => {
    const tensors = [...model.tensors.values()];
    for (const [at, tensor] of tensors.entries()) {
      const chunks = [safetensorsHeader([tensor], {}), Buffer.from(tensor.data.buffer)];
      await writeFile(path.join(folder, `part-${at}.safetensors`), Buffer.concat(chunks));
    }
    const files = Object.fromEntries(tensors.map(({ name }, at) => [name, `part-${at}.safetensors`]));
    await writeFile(path.join(folder, 'whole.index.json'), JSON.stringify({ metadata: {}, weight_map: files }));
    assert.deepEqual(await loadWeights('whole.index.json', folder), tensors);
  });

  it('can be float16, bfloat16 or float64', async () => {
    const words = new Uint16Array([0x3c00, 0xc100, 0x0001, 0x7c00, 0x3f80, 0xc020]);
    const doubles = new Float64Array([0.1, -3]);
    const header = safetensorsHeader([], {}).toString('utf8', 8).trim().slice(0, -1);
    const entries = [
      '"half":{"dtype":"F16","shape":[4],"data_offsets":[0,8]}',
      '"brain":{"dtype":"BF16","shape":[2],"data_offsets":[8,12]}',
      '"double":{"dtype":"F64","shape":[2],"data_offsets":[12,28]}',
    ];
    const json = Buffer.from(`${[header, ...entries].join()}}`);
    const length = Buffer.alloc(8);
    length.writeBigUInt64LE(BigInt(json.length));
    const chunks = [length, json, Buffer.from(words.buffer), Buffer.from(doubles.buffer)];
    await writeFile(path.join(folder, 'halves.safetensors'), Buffer.concat(chunks));
    const read = await loadWeights('halves.safetensors', folder);
    assert.deepEqual(
      read.map(({ data }) => [...data]),
      [
        [1, -2.5, 2 ** -24, Infinity],
        [1, -2.5],
        [Math.fround(0.1), -3],
      ],
    );
  });

  it('produce errors that name the unreadable file', async () => {
    await assert.rejects(readWeights('nothing.safetensors', folder), /nothing\.safetensors: ENOENT/);
    await writeFile(path.join(folder, 'text.json'), '{}');
    await assert.rejects(readWeights('text.json', folder), /it is neither a model\.json nor a safetensors file/);
    await writeFile(path.join(folder, 'short.safetensors'), 'abc');
    await assert.rejects(readWeights('short.safetensors', folder), /not a safetensors file.*save_file/);
  });

  it('are matched by name and shape, and mismatches are listed', () => {
    const initial = {
      step: 0,
      tensors: [tensor('dense1/bias', 0, 0), tensor('new/bias', 0), tensor('head/bias', 0, 0)],
    };
    const weights = [...model.layers.weights, { name: 'new/bias', layersName: 'new/bias' }];
    const given = [tensor('dense_Dense7/bias', 1, 2), tensor('head/bias', 5), tensor('tail/bias', 9)];
    const { sources, ...fit } = matchWeights(initial, weights, given);
    assert.deepEqual([...sources], [['dense1/bias', tensor('dense1/bias', 1, 2)]]);
    assert.deepEqual(fit, {
      matched: ['dense1/bias'],
      missing: ['head/bias ([2] here, [1] in the file)', 'new/bias'],
      missingFrozen: [],
      unused: ['tail/bias'],
    });
    assert.throws(() => matchWeights(initial, weights, [tensor('x', 1)]), /none of the model's weights/);
  });

  it('are summarized with the number loaded and the names missing', () => {
    const initial = { step: 0, tensors: [tensor('a/bias', 0), tensor('b/bias', 0), tensor('head/bias', 0, 0)] };
    const weights = ['a/bias', 'b/bias', 'head/bias'].map((name) => ({ name, layersName: name }));
    const given = ['a/bias', 'b/bias'].map((name) => tensor(name, 1));
    const messagesFor = (state: TrainingState, file: StateTensor[]) =>
      matchMessages(matchWeights(state, weights, file), 'base.safetensors');
    assert.deepEqual(messagesFor(initial, [...given, tensor('head/bias', 1, 2)]), [
      'all 3 weights of the model come from base.safetensors',
    ]);
    assert.deepEqual(messagesFor(initial, [...given, tensor('fc.bias', 1)]), [
      '2 of the 3 weights of the model come from base.safetensors',
      'randomly initialized: head/bias',
      'in the file, but not in the model: fc.bias',
      'to load a layer from the file, give it the name that the file uses',
    ]);
  });

  it('trigger a warning if most are missing or a frozen one is', () => {
    const weights = ['a/bias', 'b/bias', 'c/bias'].map((name) => ({ name, layersName: name }));
    const [a, b, c] = weights.map(({ name }) => tensor(name, 0)) as [StateTensor, StateTensor, StateTensor];
    const most = matchMessages(matchWeights({ tensors: [a, b, c] }, weights, [a]), 'base.safetensors');
    assert.equal(most[0], 'WARNING: only 1 of the 3 weights of the model come from base.safetensors');
    const frozen = matchMessages(matchWeights({ tensors: [a], frozen: [b, c] }, weights, [a, b]), 'f');
    assert.match(frozen.join(), /^WARNING: .*never trained, since their layers have trainable: false: c\/bias/);
  });
});
