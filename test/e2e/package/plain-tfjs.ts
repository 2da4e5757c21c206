import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import path from 'node:path';
import { promisify } from 'node:util';
import { captureTraining } from '../../../worker/graph/capture.ts';
import { defaultStorage } from '../../../worker/io/storage/open-storage.ts';
import { trainedModel, writeModel } from '../../../worker/models/export/write-model.ts';
import { inputValues, layerModels } from '../../../worker/program/testing/layer-models.ts';

/** Predicts with each model, and again after zeroing its embedding table, and then with `loadModel`. */
const script = `
import { readFileSync } from 'node:fs';
import '@tensorflow/tfjs-backend-cpu';
import * as tf from '@tensorflow/tfjs-core';
import { loadLayersModel } from '@tensorflow/tfjs-layers';
import 'hayate/layers';

for (const folder of process.argv.slice(1)) {
  const { modelTopology, weightsManifest: [{ paths, weights }] } = JSON.parse(readFileSync(folder + '/model.json'));
  const weightData = new Uint8Array(readFileSync(folder + '/' + paths[0])).buffer;
  const model = await loadLayersModel(tf.io.fromMemory({ modelTopology, weightSpecs: weights, weightData }));
  const values = ${JSON.stringify(inputValues)};
  const inputs = model.inputs.map(({ sourceLayer }) => tf.reshape(values[sourceLayer.name], [2, -1]));
  const output = [...model.predict(inputs).dataSync()];
  model.getLayer('token_Table').setWeights([tf.zeros([7, 4])]);
  const distinct = new Set(model.predict(inputs).dataSync()).size;
  console.log(JSON.stringify({ output, distinct, names: weights.map(({ name }) => name) }));
}
// This patches TensorFlow.js, so it comes last.
const { loadModel } = await import('hayate');
for (const folder of process.argv.slice(1)) {
  const { model } = await loadModel(folder);
  const values = ${JSON.stringify(inputValues)};
  const inputs = model.inputs.map(({ sourceLayer }) => tf.reshape(values[sourceLayer.name], [2, -1]));
  console.log(JSON.stringify([...model.predict(inputs).dataSync()]));
}`;

/**
 * Exports models with Hayate's layers to `directory`, and checks them in a process with plain TensorFlow.js.
 * @param project the directory from which that process resolves packages
 */
export async function assertLoadsInPlainTfjs(directory: string, project: string): Promise<void> {
  const x = Object.fromEntries(Object.entries(inputValues).map(([name, ids]) => [name, Int32Array.from(ids)]));
  for (const { name, program } of layerModels) {
    const { graph, initial, described } = await captureTraining({
      program,
      parameters: {},
      batchSize: 2,
      seed: 1,
      example: { x },
    });
    const tensors = graph.variables.map((variable) => ({ ...variable, data: initial[variable.index]! }));
    await writeModel(
      path.join(directory, name),
      trainedModel(described.model, { step: 0, tensors }),
      ['tfjs'],
      defaultStorage,
    );
  }
  const args = ['--input-type=module', '--eval', script, ...layerModels.map(({ name }) => path.join(directory, name))];
  const { stdout } = await promisify(execFile)(process.execPath, args, { cwd: project });
  for (const [at, { name, output, gradients }] of layerModels.entries()) {
    const loaded = JSON.parse(stdout.split('\n')[at]!) as { output: number[]; distinct: number; names: string[] };
    assert.deepEqual(loaded.names.sort(), Object.keys(gradients).sort());
    for (const actual of [loaded.output, JSON.parse(stdout.split('\n')[layerModels.length + at]!) as number[]])
      assert.ok(
        output.every((value, index) => Math.abs(value - actual[index]!) < 1e-4),
        `${name} differs from PyTorch`,
      );
    if (name === 'bert') assert.equal(loaded.distinct, 7, 'a head that is tied to zeros returns only its 7 biases');
  }
}
