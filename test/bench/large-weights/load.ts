/**
 * Loads the frozen weights of ./model to XLA's CPU device as a single rank of a LoRA job in bfloat16 does, and prints
 * the CPU seconds of all threads as JSON, with the peak memory that loading takes besides the weights.
 */
import path from 'node:path';
import { namesOf } from '../../../worker/checkpoint/frozen.ts';
import { planRounds, stagedIn, stagingBytes } from '../../../worker/compile/base-weights.ts';
import { buildTraining, describeTraining } from '../../../worker/compile/build.ts';
import { xlaSettings } from '../../../worker/engine/choose-engine.ts';
import { openEngine } from '../../../worker/engine/open.ts';
import { elementsOf } from '../../../worker/engine/tensor.ts';
import { digestBaseFiles } from '../../../worker/models/hugging-face/base-model.ts';
import { fromPretrained } from '../../../worker/models/hugging-face/from-pretrained.ts';
import { fetchWeights } from '../../../worker/models/hugging-face/weight-files.ts';
import type { TrainingProgram } from '../../../worker/program/define.ts';
import { BaseWeights } from '../../../worker/rank/compute/base-weights.ts';

async function cpuSecondsOf(work: () => Promise<unknown>): Promise<number> {
  const before = process.cpuUsage();
  await work();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1e6;
}

const { build } = await fromPretrained(path.resolve('model'));
const program: TrainingProgram = {
  model: (tf) => build(tf, { sequenceLength: 4, lora: { rank: 16 } }),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 0 }),
  data: () => ({ numSamples: 1, x: new Int32Array(4), y: new Int32Array(4) }),
};
const engine = await openEngine('xla', xlaSettings({ device: 'cpu', precision: 'BFloat16' }));
const training = await buildTraining({ program, parameters: {}, batchSize: 1, seed: 0, recycling: true, engine });
const { layout, bfloat16Weights } = describeTraining(training);
const weights = layout.frozen!.map((each) => ({ ...each, isBfloat16: bfloat16Weights.has(each.name) }));

const bytesBefore = process.memoryUsage.rss();
const cpuSeconds = await cpuSecondsOf(async () => {
  const base = new BaseWeights(training);
  const rounds = planRounds(weights);
  const staging = new SharedArrayBuffer(stagingBytes(rounds));
  for (const round of rounds) {
    const tensors = stagedIn(staging, round);
    await base.read({ state: { tensors }, names: namesOf(weights) });
    base.upload(tensors);
  }
});
const weightsBytes = weights.reduce((sum, { shape, isBfloat16 }) => sum + (isBfloat16 ? 2 : 4) * elementsOf(shape), 0);
const extraBytes = 1024 * process.resourceUsage().maxRSS - bytesBefore - weightsBytes;
const paths = await fetchWeights(training.model.pretrained!.source!);
const hashSeconds = await cpuSecondsOf(() => digestBaseFiles(paths, undefined));
console.log(JSON.stringify({ cpuSeconds, hashSeconds, extraBytes }));
