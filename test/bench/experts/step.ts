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
const warmUpSteps = 2;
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

const { training, state } = await start(program, await openEngine('xla'), {}, batchSize);
const ends: { cpuSeconds: number; loss: number }[] = [];
await trainSingleRank(training, {
  state,
  // The last step also waits for the final state.
  steps: schedule.length + 1,
  checkpointEverySteps: Number.MAX_SAFE_INTEGER,
  post(message) {
    const { user, system } = process.cpuUsage();
    if (message.kind === 'step') ends.push({ cpuSeconds: (user + system) / 1e6, loss: message.loss! });
  },
});
const results = batches.map(({ routing }, at): StepResult => {
  const own = ends.slice(warmUpSteps - 1 + at * steps, warmUpSteps + (at + 1) * steps);
  const cpuSeconds = (own.at(-1).cpuSeconds - own[0]!.cpuSeconds) / steps;
  return { side: 'Hayate', routing, cpuSeconds, firstLoss: own[1]!.loss };
});
console.log(JSON.stringify(results));
