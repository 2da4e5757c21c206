import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { serialization } from '@tensorflow/tfjs-core';
import type { Engine } from '../engine/engine.ts';
import { openEngine } from '../engine/open.ts';
import type { Tf } from '../engine/tf.ts';
import type { TrainingProgram } from '../program/define.ts';
import { everything } from '../step/testing/small-programs.ts';
import { buildTraining, describeTraining } from './build.ts';
import { initialState } from './testing/initial-state.ts';

describe('buildTraining', () => {
  let engine: Engine;
  before(async () => {
    engine = await openEngine('wasm');
  });

  const build = async (changes: Partial<TrainingProgram> = {}, batchSize = 8, recycling = true) => {
    const program = { ...everything, ...changes };
    const training = await buildTraining({ program, parameters: {}, batchSize, seed: 7, recycling, engine });
    return { ...describeTraining(training), initial: initialState(training) };
  };

  it('allocates no state to describe the step', async () => {
    const request = { program: everything, parameters: {}, batchSize: 8, seed: 7, recycling: true, engine };
    assert.equal('initial' in { ...(await buildTraining(request)) }, false);
  });

  it('produces the same plan hash for the same program and a different one for any other', async () => {
    const { planHash } = await build();
    assert.match(planHash, /^[0-9a-f]{64}$/);
    assert.equal((await build()).planHash, planHash);
    const others = [
      await build({}, 4),
      await build({}, 8, false),
      await build({ loss: 'hinge' }),
      await build({ optimizer: () => ({ kind: 'adam', learningRate: 0.0123 }) }),
      await build({
        model: async (tf, parameters) => {
          const model = await everything.model(tf, parameters);
          for (const layer of model.layers.slice(-1)) layer.trainable = false;
          return model;
        },
      }),
    ];
    assert.equal(new Set([planHash, ...others.map((other) => other.planHash)]).size, 6);
  });

  it('awaits an async model function and initializes the same weights', async () => {
    const late: TrainingProgram['model'] = async (tf, parameters) => {
      await new Promise((resolve) => setTimeout(resolve, 1));
      return await everything.model(tf, parameters);
    };
    const [sooner, later] = [await build(), await build({ model: late })];
    assert.equal(later.planHash, sooner.planHash);
    assert.deepEqual(later.initial, sooner.initial);
  });

  it('starts from the weights of a loaded model', async () => {
    const load: TrainingProgram['model'] = async (tf) => {
      const saved = tf.sequential({ layers: [tf.layers.dense({ inputShape: [6, 6, 1], units: 3 })] });
      saved.setWeights([tf.tensor2d([[0.25, 0.25, 0.25]]), tf.zeros([3])]);
      const made: { artifacts?: Parameters<typeof tf.io.fromMemory>[0] } = {};
      await saved.save(
        tf.io.withSaveHandler((artifacts) => {
          made.artifacts = artifacts;
          return Promise.resolve({ modelArtifactsInfo: { dateSaved: new Date(0), modelTopologyType: 'JSON' } });
        }),
      );
      return await tf.loadLayersModel(tf.io.fromMemory(made.artifacts!));
    };
    const { initial } = await build({ model: load, loss: 'hinge' });
    assert.deepEqual(initial.tensors[0]?.data, Float32Array.of(0.25, 0.25, 0.25));
  });

  it('rejects a model function that does not return a LayersModel', async () => {
    for (const wrong of [undefined, null, 3, {}, []]) {
      const model = () => wrong as never;
      await assert.rejects(build({ model }), /model must return the result of tf\.sequential or tf\.model, not/);
    }
  });

  it('explains that ops cannot be called on a symbolic tensor', async () => {
    const model: TrainingProgram['model'] = (tf) => {
      const inputs = tf.input({ shape: [6, 6, 1] });
      const outputs: unknown = tf.relu(inputs as never);
      return tf.model({ inputs, outputs: outputs as typeof inputs });
    };
    await assert.rejects(build({ model }), /got 'SymbolicTensor'; create layers with the tf passed to model, and call/);
  });

  it('rejects a model created by another copy of TensorFlow.js', async () => {
    const require = createRequire(import.meta.url);
    const file = require.resolve('@tensorflow/tfjs-layers');
    const { [file]: ours } = require.cache;
    // Both copies register their layers in one global map, which later tests rely on.
    const registered = serialization.SerializationMap.getMap().classNameMap;
    const own = { ...registered };
    delete require.cache[file];
    const other = require('@tensorflow/tfjs-layers') as Tf;
    require.cache[file] = ours;
    Object.assign(registered, own);
    const theirs = other.sequential({
      layers: [other.layers.dense({ inputShape: [6, 6, 1], name: 'foreign', units: 3 })],
    });
    const failure = /made by another copy of TensorFlow\.js; write model: \(tf\) => …/;
    await assert.rejects(build({ model: () => theirs }), failure);
    theirs.dispose();
  });

  it('names state tensors by variable, with zeroed slots for trainable weights and none for moving averages', async () => {
    const { initial, buckets, parameters } = await build();
    assert.equal(initial.step, 0);
    const names = initial.tensors.map(({ name }) => name);
    assert.equal(new Set(names).size, names.length);
    for (const { name, data } of initial.tensors)
      if (/\/[mv]$/.test(name)) assert.ok(data.every((value) => value === 0));
    const averaged = names.filter((name) => name.includes('moving'));
    assert.equal(averaged.length, 2);
    assert.equal(names.length, 3 * 6 + 2);
    const elements = buckets.flatMap(({ parts }) => parts).reduce((sum, { length }) => sum + length, 0);
    assert.equal(elements, parameters);
  });
});
