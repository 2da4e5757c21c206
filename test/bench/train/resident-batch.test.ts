import assert from 'node:assert/strict';
import mnist from '../../../worker/builtin/mnist.ts';
import { buildTraining } from '../../../worker/compile/build.ts';
import type { Engine } from '../../../worker/engine/engine.ts';
import { openEngine } from '../../../worker/engine/open.ts';
import type { TrainingProgram } from '../../../worker/program/define.ts';
import { modelNamed, trainingOf } from '../models.ts';
import { withResidentBatch } from './resident-batch.ts';
import { trainSingleRank } from './single-rank.ts';

const parameters = { learningRate: 0.01 };

/** Wraps `engine` to record the length of every upload. */
function watched(engine: Engine): { engine: Engine; uploaded: number[] } {
  const uploaded: number[] = [];
  const upload = engine.upload.bind(engine);
  engine.upload = (data, ...type) => {
    uploaded.push(data.length);
    return upload(data, ...type);
  };
  return { engine, uploaded };
}

describe('a resident batch', () => {
  it('is uploaded once, and live bytes still match the plan after every event', async () => {
    const { engine, uploaded } = watched(await openEngine('wasm'));
    const resident = withResidentBatch({ program: mnist as unknown as TrainingProgram, engine });
    const training = await buildTraining({ ...resident, parameters, batchSize: 16, seed: 1, recycling: true });
    const { exact, losses, peakBytes } = await trainSingleRank(training, 20);
    assert.equal(exact, true);
    assert.equal(peakBytes, training.plan.peak.bytes);
    assert.equal(uploaded.filter((length) => length === 16 * 28 * 28).length, 1);
    assert.ok((losses.at(-1) ?? Infinity) < 0.3 * (losses[0] as number), losses.join(', '));
    resident.engine.dispose();
  });

  it('is uploaded once if the loss counts tokens', async () => {
    const sizes = { layers: 1, heads: 1, hiddenSize: 4, sequenceLength: 7, vocabularySize: 10 };
    const request = await trainingOf(modelNamed('gpt2'), { batch: '3', parameters: JSON.stringify(sizes) });
    const { engine, uploaded } = watched(await openEngine('wasm'));
    const training = await buildTraining({ ...request, ...withResidentBatch({ ...request, engine }), recycling: true });
    assert.ok(training.counts);
    assert.equal((await trainSingleRank(training, 3)).exact, true);
    assert.equal(uploaded.filter((length) => length === 3 * 7).length, 2);
    engine.dispose();
  });
});
