/** Hayate's side of the CPU part of `npm run bench -- experts`. Its argument is a {@link StepCase}. */
import { openEngine } from '../../../worker/engine/open.ts';
import { fromPretrained } from '../../../worker/hugging-face/from-pretrained.ts';
import { start } from '../../../worker/hugging-face/testing/fine-tune.ts';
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
/** Steps overlap, so the first and the last of each batch are not timed. */
const stepsPerBatch = steps + 2;
const program = defineTraining({
  model: (tf) => build(tf, { sequenceLength: length }),
  loss: 'sparseSoftmaxCrossEntropy',
  // So small that the routing stays.
  optimizer: () => ({ kind: 'adamw', learningRate: 1e-9, clip: { globalNorm: 1 } }),
  *data() {
    for (;;) {
      for (const { distinctTokens } of batches) {
        const ids = Int32Array.from({ length: batchSize * length }, (_, at) => (at * 1009) % distinctTokens);
        for (let step = 0; step < stepsPerBatch; step++) yield { x: ids, y: ids };
      }
    }
  },
});

const { training, state } = await start(program, await openEngine('xla'), {}, batchSize);
const ends: { cpuSeconds: number; loss: number }[] = [];
await trainSingleRank(training, {
  state,
  steps: batches.length * stepsPerBatch,
  checkpointEverySteps: Number.MAX_SAFE_INTEGER,
  post(message) {
    const { user, system } = process.cpuUsage();
    if (message.kind === 'step') ends.push({ cpuSeconds: (user + system) / 1e6, loss: message.loss! });
  },
});
const results = batches.map(({ routing }, at): StepResult => {
  const own = ends.slice(at * stepsPerBatch, (at + 1) * stepsPerBatch - 1);
  const cpuSeconds = (own.at(-1)!.cpuSeconds - own[0]!.cpuSeconds) / steps;
  return { side: 'Hayate', routing, cpuSeconds, firstLoss: own[0]!.loss };
});
console.log(JSON.stringify(results));
