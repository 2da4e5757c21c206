import assert from 'node:assert/strict';
import { complete, outputs, programNamed } from '../outcomes.ts';
import { EmulatedGpuRig } from './rig.ts';

describe('experts on emulated GPUs, which cannot compile the Triton kernels @native', function () {
  this.timeout(600_000);
  let rig: EmulatedGpuRig;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  const job = {
    program: programNamed('experts'),
    precision: 'BFloat16',
    worldSize: 2,
    globalBatchSize: 4,
    steps: 3,
  } as const;

  async function run(jobUid: string, envs: Record<string, string>[]) {
    const options = await rig.onGpus({ ...job, jobUid }, { delayMs: 0 });
    const envByWorker = options.envByWorker!.map((env, rank) => ({ ...env, ...envs[rank] }));
    return await complete(rig, { ...options, envByWorker });
  }

  const on = { HAYATE_EXPERT_KERNELS: 'on' };
  const passing = { ...on, NODE_OPTIONS: `--import=${import.meta.resolve('./imitated-kernels.ts')}` };
  const cases: Record<string, [Record<string, string>[], RegExp]> = {
    'only rank 1 rejects them': [[passing, on], /fall back .*: on rank 1, .*has no Triton/],
    'only rank 0 rejects them @slow': [[on, passing], /fall back .*has no Triton/],
    'all ranks reject them @slow': [[on, on], /fall back .*has no Triton/],
  };
  let digestWhenOff: string | undefined;
  for (const [title, [envs, warning]] of Object.entries(cases))
    it(`warn, and train as if the kernels were off, if ${title}`, async () => {
      if (digestWhenOff === undefined) {
        const off = await run('off', []);
        assert.doesNotMatch(outputs(off.workers), /fall back/);
        digestWhenOff = off.digest;
      }
      const { workers, digest } = await run('on', envs);
      assert.match(workers[0]!.output, warning);
      assert.match(workers[1]!.output, /built the plan of rank 0/);
      assert.equal(digest, digestWhenOff);
    });
});
