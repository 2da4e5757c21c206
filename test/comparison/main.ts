import { parseArgs } from 'node:util';
import { captureBackend } from '../../worker/engine/capture/capture-backend.ts';
import { tf } from '../../worker/engine/tf.ts';
import { engineOptions, engineSettings, openBenchEngine } from '../bench/engine-options.ts';
import { compare } from './compare.ts';
import { randomTestCase } from './random-test-case.ts';
import { shrink } from './shrink.ts';
import { Tally } from './tally.ts';
import type { TestCase } from './test-case.ts';

const usage = `usage: npm run compare -- [--engine wasm|xla] [--device cpu|gpu] [--models N] [--seed N] [--from N] [--model JSON]

Trains random models on an engine and with stock TensorFlow.js. Prints a minimal reproduction of each mismatch,
followed by a summary. Exits with code 1 if there was a mismatch.

  --seed N      seed of the model generator
  --from N      skip the first N models
  --model JSON  train only this model, as printed by an earlier run`;

const { values } = parseArgs({
  options: {
    help: { type: 'boolean', default: false },
    ...engineOptions,
    engine: { type: 'string', default: 'wasm' },
    models: { type: 'string', default: '200' },
    seed: { type: 'string', default: '1' },
    from: { type: 'string', default: '0' },
    model: { type: 'string' },
  },
});

if (values.help) {
  console.log(usage);
  process.exit();
}

const settings = engineSettings(values);
const open = () => openBenchEngine(values.engine === 'xla' ? values.engine : 'wasm', settings);
const runComparison = (testCase: TestCase) => compare(open, testCase);
await captureBackend(); // also selects the TensorFlow.js CPU backend

const [seed, from, models] = [values.seed, values.from, values.models].map(Number) as [number, number, number];
const drawn = Array.from({ length: models }, (_, at) => from + at);
const tally = new Tally();
for (const index of values.model === undefined ? drawn : [0]) {
  const testCase =
    values.model === undefined ? randomTestCase(tf, seed, index) : (JSON.parse(values.model) as TestCase);
  const result = await runComparison(testCase);
  tally.add(testCase, result);
  if (result.kind !== 'different') continue;
  process.exitCode = 1;
  const small = await shrink(testCase, async (smaller) => (await runComparison(smaller)).kind === 'different');
  const smallest = await runComparison(small);
  console.log(`--seed ${seed} --from ${index} --models 1: ${'what' in smallest ? smallest.what : result.what}`);
  console.log(`--model '${JSON.stringify(small)}'\n`);
}
console.log(tally.lines().join('\n'));
if (models >= 200) console.log(`never compared: ${tally.neverCompared(tf.layers).join(', ') || 'none'}`);
