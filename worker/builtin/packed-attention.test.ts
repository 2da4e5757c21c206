import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseQuantity } from '@hayate/crds/quantity.ts';
import { peakBytes } from '../compile/budget/peak.ts';
import { planTraining } from '../compile/build.ts';
import { estimatedTarget } from '../compile/plan-target.ts';
import { computationOf } from '../engine/engine.ts';
import { lowerComputation } from '../engine/xla/lowering/lower.ts';
import { fixture } from '../models/hugging-face/testing/fine-tune.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';

describe('causal-lm, planned for a Hopper GPU', () => {
  let folder: string;
  before(() => (folder = mkdtempSync(join(tmpdir(), 'hayate-offsets-'))));
  after(() => rmSync(folder, { recursive: true }));

  /** Plans for samples of 32 tokens, and returns the peak and cuDNN's calls. */
  async function plan(rowLength: number, given = {}, more = {}) {
    const data = join(folder, `${rowLength}.txt`);
    writeFileSync(data, `${'a'.repeat(rowLength)}\n`.repeat(200));
    const program = await loadBuiltin('causal-lm');
    const parameters = parseParameters(program, {
      model: fixture('llama3'),
      data,
      validationData: data,
      sequenceLength: 32,
      prompts: [],
      ...given,
    });
    const request = { program, parameters, batchSize: 1, seed: 0, recycling: true, singleRank: true, ...more };
    const planned = await planTraining(request, estimatedTarget({ device: 'gpu', precision: 'bfloat16' }));
    const hopper = { platform: 'cuda', precision: 'bfloat16', computeCapability: 9 } as const;
    const texts = planned.graph.nodes.map((node) => lowerComputation(computationOf(node), hopper).text);
    const calls = texts.join().matchAll(/__cudnn\$fmha(\w+).*max_seg_per_batch\\":(\d+)/g);
    const [bytes, notes] = [peakBytes(planned), planned.notes.join()];
    return { bytes, notes, calls: [...calls].map(([, name, documents]) => `${name} ${documents}`) };
  }

  it("gives cuDNN's offsets as many documents as the data needs, and plans for their workspace", async () => {
    const [two, eight] = [await plan(16), await plan(4)];
    assert.deepEqual(new Set(two.calls), new Set(['Softmax 2', 'SoftmaxBackward 2']));
    assert.deepEqual(new Set(eight.calls), new Set(['Softmax 8', 'SoftmaxBackward 8']));
    assert.ok(eight.bytes > two.bytes);
  });

  // Dropout rules out micro-batches.
  for (const [choice, lora] of [
    [/\d+ micro-batches/, undefined],
    [/recompute \d+ %/, { dropout: 0.1 }],
  ] as const)
    it(`keeps the offsets within the smallest budget, with ${lora ? 'recomputation' : 'micro-batches'} @long`, async () => {
      const parameters = { config: { num_hidden_layers: 3, intermediate_size: 512 }, lora };
      // Blocks of queries would replace the offsets by a mask.
      const job = { batchSize: 64, fixed: { queryBlocks: 1 } };
      const refusal = await plan(8, parameters, { ...job, budgetBytes: 1 }).then(() => 'not refused', String);
      const budgetBytes = parseQuantity(/the smallest feasible budget is an estimated (\w+)/.exec(refusal)?.[1]);
      const { notes, calls } = await plan(8, parameters, { ...job, budgetBytes });
      assert.match(notes, choice);
      assert.deepEqual(new Set(calls), new Set(['Softmax 4', 'SoftmaxBackward 4']));
    }).timeout(300_000);

  it('uses a mask for rows that are too short for offsets', async () => {
    assert.deepEqual(new Set((await plan(1)).calls), new Set(['ScaleBiasSoftmax 1', 'ScaleBiasSoftmaxBackward 1']));
  });
});
