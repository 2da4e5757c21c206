/** Hayate's side of the CPU part of `npm run bench -- experts`. Its argument is a {@link StepCase}. */
import assert from 'node:assert/strict';
import { openEngine } from '../../../worker/engine/open.ts';
import { fromPretrained } from '../../../worker/models/hugging-face/from-pretrained.ts';
import { start } from '../../../worker/models/hugging-face/testing/fine-tune.ts';
import { defineTraining } from '../../../worker/program/define.ts';
import { trainSingleRank } from '../../../worker/step/testing/train-single-rank.ts';

export interface StepCase {
  /** A folder. */
  model: string;
  batches: { routing: string; distinctTokens: number }[];
  batchSize: number;
  length: number;
  /** Timed steps for each batch. */
  steps: number;
}

export interface StepResult {
  side: string;
  routing: string;
  cpuSeconds: number;
  firstLoss: number;
  /** The tokens of the busiest expert over the mean, averaged over the layers. Only transformers reports it. */
  imbalance?: number;
}

const { model, batches, batchSize, length, steps } = JSON.parse(process.argv[2]!) as StepCase;
const { build } = await fromPretrained(model);
const warmUpSteps = 1;
const schedule = batches.flatMap((batch, at) =>
  Array.from({ length: at === 0 ? warmUpSteps + steps : steps }, () => batch),
);
const program = defineTraining({
  model: (tf) => build(tf, { sequenceLength: length }),
  loss: 'sparseSoftmaxCrossEntropy',
  // So small that the routing stays.
  optimizer: () => ({ kind: 'adamw', learningRate: 1e-9, clip: { globalNorm: 1 } }),
  *data() {
    for (;;) {
      for (const { distinctTokens } of schedule) {
        const x = Int32Array.from({ length: batchSize * length }, (_, at) => (at * 1009) % distinctTokens);
        yield { x, y: x.map((_, at) => at % length) };
      }
    }
  },
});

const engine = await openEngine('xla');
const { training, state } = await start(program, engine, {}, { batchSize });
const losses: number[] = [];
const cpuSecondsAfter: number[] = [];
await trainSingleRank(training, {
  state,
  steps: schedule.length,
  checkpointEverySteps: Number.MAX_SAFE_INTEGER,
  post: (message) => void (message.kind === 'step' && losses.push(message.loss!)),
  // This is called at the end of each step. The step's message may come a step later, so it cannot time the step.
  stopAfter() {
    engine.mark();
    const { user, system } = process.cpuUsage();
    cpuSecondsAfter.push((user + system) / 1e6);
    return undefined;
  },
});
assert.equal(cpuSecondsAfter.length, schedule.length);
const results = batches.map(({ routing }, at): StepResult => {
  const first = warmUpSteps + at * steps;
  const cpuSeconds = (cpuSecondsAfter[first + steps - 1]! - cpuSecondsAfter[first - 1]!) / steps;
  return { side: 'Hayate', routing, cpuSeconds, firstLoss: losses[first]! };
});
console.log(JSON.stringify(results));
