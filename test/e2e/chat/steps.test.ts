import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import path from 'node:path';
import { shuffledIndices } from '../../../worker/data/samples.ts';
import { loadModel } from '../../../worker/inspect/model.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { engineEnvOf } from '../engine-env.ts';
import { complete } from '../outcomes.ts';
import { patience, range, WorkerRig } from '../worker-group.ts';

const model = 'HuggingFaceTB/SmolLM2-135M-Instruct';
const learningRate = 2e-5;
const steps = 12;
const globalBatchSize = 4;
/** The completions differ in length, so a mean of the micro-batches' means would give other losses. */
const rows = range(steps * globalBatchSize).map((at) => ({
  prompt: `Count from ${at}:`,
  completion: ` ${range(1 + (at % 5))
    .map((offset) => at + offset)
    .join(', ')}`,
}));

function trainWithTrl(): { loss: number; rate: number }[] {
  const shard = { rank: 0, worldSize: 1, batchSize: rows.length, seed: 42, startSample: 0 };
  const { indices } = shuffledIndices(rows.length, shard).next().value;
  const input = JSON.stringify({ model, rows: indices.map((index) => rows[index]), learning_rate: learningRate });
  const stdout = execFileSync(transformersPython(), [path.join(import.meta.dirname, 'steps.py')], { input });
  return JSON.parse(String(stdout).trimEnd().split('\n').at(-1)!);
}

describe("TRL's max_steps, warmup_steps and gradient_accumulation_steps @long", function () {
  this.timeout(1_800_000);
  let expected: ReturnType<typeof trainWithTrl>;
  let rig: WorkerRig;
  before(() => void (expected = trainWithTrl()));
  beforeEach(() => void (rig = new WorkerRig()));
  afterEach(() => rig.close());

  for (const worldSize of [1, 2]) {
    it(`give the rates and losses of steps, warmupSteps and globalBatchSize with a world size of ${worldSize}`, async () => {
      const data = path.join(rig.directory, 'rows.jsonl');
      writeFileSync(data, rows.map((row) => JSON.stringify(row)).join('\n'));
      const samples = { data, sequenceLength: 32, packing: false, validationSplit: 0 };
      const hubEnv = Object.fromEntries(Object.entries(process.env).filter(([name]) => /^(HF|NODE_EXTRA)_/.test(name)));
      await complete(rig, {
        ...patience,
        program: { builtin: 'causal-lm' },
        parameters: { model, ...samples, learningRate, warmupSteps: 3 },
        worldSize,
        globalBatchSize,
        microBatchSize: 1,
        steps,
        env: { ...engineEnvOf(process.env), ...hubEnv, HAYATE_ENGINE: 'xla' },
      });
      const { history } = (await loadModel(path.join(rig.directory, 'checkpoints', rig.checkpoints().at(-1)!))).model;
      // A checkpoint stores its curves with four digits.
      assert.deepEqual([history!.spans.length, expected.length], [steps, steps]);
      for (const [at, { loss, learningRate: rate }] of history!.spans.entries()) {
        console.log(
          `      step ${at + 1}: ${loss} at ${rate}, and with TRL ${expected[at]!.loss} at ${expected[at]!.rate}`,
        );
        assert.ok(Math.abs(rate! - expected[at]!.rate) <= 1e-3 * expected[at]!.rate);
        assert.ok(Math.abs(loss / expected[at]!.loss - 1) < 1e-3);
      }
    });
  }
});
