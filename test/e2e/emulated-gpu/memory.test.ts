import assert from 'node:assert/strict';
import path from 'node:path';
import { fixture } from '../../../worker/models/hugging-face/testing/fine-tune.ts';
import { complete, outputs, programNamed } from '../outcomes.ts';
import type { WorkerGroupOptions } from '../worker-group.ts';
import { EmulatedGpuRig } from './rig.ts';

describe('the memory of emulated GPUs @native', function () {
  this.timeout(300_000);
  let rig: EmulatedGpuRig;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  it('holds a plan of just over half of it, together with the buffers of the collectives @slow', async () => {
    const job = { program: programNamed('large-activations'), worldSize: 2, globalBatchSize: 8400, steps: 2 };
    // A pool that grew to the next power of two, or to 95 % of the GPU, would leave 27 MiB. The gradients have 37.
    const gpu = { memoryMiB: 16_384, contextMiB: 536, communicatorMiB: 192, connectionMiB: 64, executableMiB: 0 };
    await complete(rig, await rig.onGpus(job, { ...gpu, computes: 0 }));
    const regionsBytes = rig.ledger().flatMap(({ owner, bytes }) => (owner === 'pool' ? [bytes] : []));
    assert.ok(Math.max(...regionsBytes) > 8 * 2 ** 30, 'the plan is too small for this test');
  });

  for (const sharding of ['None', 'Optimizer', 'Full'] as const)
    it(`holds no training step of a job with steps: 0 and the sharding ${sharding} @long`, async () => {
      const model = { model: fixture('llama3'), config: { max_position_embeddings: 64 }, sequenceLength: 64 };
      const data = path.resolve(import.meta.dirname, '../../../deploy/examples/hugging-face/commands.jsonl');
      const parameters = { ...model, data, validationSplit: 0.02, prompts: [] };
      const job = { program: { builtin: 'causal-lm' }, parameters, worldSize: 2, sharding, steps: 0 } as const;
      const lossOf = async (options: WorkerGroupOptions) => {
        const { workers } = await complete(rig, options);
        return Number(/"validation":\{"step":0,"metrics":\{"loss":([\d.]+)/.exec(outputs(workers))?.[1]);
      };
      const expected = await lossOf(rig.onCpus({ ...job, worldSize: 1, sharding: 'None' }));
      assert.ok(Math.abs((await lossOf(await rig.onGpus(job))) - expected) < 1e-4 * expected);
    });

  it("runs out before training, with its sizes in the message, if NCCL's connections do not fit", async () => {
    // There is room for the connections of two kinds of collectives.
    const workers = rig.start(await rig.onGpus({ worldSize: 2, sharding: 'Optimizer' }, { connectionMiB: 6000 }));
    const ends = await Promise.all(workers.map(({ ended }) => ended));
    const shortage = ends.find(({ termination }) => termination?.class === 'outOfMemory')?.termination;
    assert.doesNotMatch(outputs(workers), /from step 0 to/);
    assert.match(shortage?.message ?? '', /NCCL/, outputs(workers));
    assert.match(shortage!.message, /of the GPU's 16(\.0+)? GiB, a pool of /);
  });
});
