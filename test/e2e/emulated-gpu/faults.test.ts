import assert from 'node:assert/strict';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { type EmulatorSettings, emulatorVariables } from '../../../worker/engine/xla/testing/emulated-gpu/emulator.ts';
import { complete, outputs, programNamed } from '../outcomes.ts';
import type { WorkerGroupOptions, WorkerProcess } from '../worker-group.ts';
import { EmulatedGpuRig } from './rig.ts';

const driverError = /illegal memory access/;

describe('a fault of an emulated GPU @native', function () {
  this.timeout(3_600_000);
  let rig: EmulatedGpuRig;
  let jobs = 0;
  beforeEach(() => void (rig = new EmulatedGpuRig()));
  afterEach(() => rig.close());

  /** With sharded weights, a validation has collectives, and each rank takes part in a save. */
  const sharded = {
    program: programNamed('faulting'),
    parameters: { batchMs: 100 },
    worldSize: 2,
    sharding: 'Full',
    steps: 4,
    everySteps: 2,
  } as const;

  /** Returns a new job whose last worker has further emulator settings and variables. */
  async function jobWith(job: WorkerGroupOptions, settings: EmulatorSettings, env = {}): Promise<WorkerGroupOptions> {
    const onGpus = await rig.onGpus({ ...job, jobUid: `job-${++jobs}` });
    const envByWorker = onGpus.envByWorker!;
    const last = { ...envByWorker.at(-1), ...emulatorVariables(settings), ...env };
    return { ...onGpus, envByWorker: [...envByWorker.slice(0, -1), last] };
  }

  const endsOf = (workers: readonly WorkerProcess[]) =>
    Promise.all(workers.map(async ({ ended }) => (await ended).termination));

  /** Faults the GPU of rank 1. Returns that rank's termination message. */
  async function assertDeviceFails(phase: string, call: string, job: WorkerGroupOptions = sharded): Promise<string> {
    const faultTrigger = path.join(rig.directory, `${phase}-${call}`);
    const workers = rig.start(await jobWith(job, { faultTrigger }, { FAULT_PHASE: phase, FAULT_CALL: call }));
    const [peer, faulted] = await endsOf(workers);
    const context = `${call} in the phase ${phase}:\n${outputs(workers)}`;
    assert.deepEqual([faulted?.class, peer?.class, peer?.blamedRank], ['deviceFailed', 'peerLost', 1], context);
    assert.match(faulted!.message, driverError, context);
    assert.match(peer!.message, /rank 1 failed first \(deviceFailed\)/, context);
    return faulted!.message;
  }

  it('is the cause if a bucket has lost its address', async () => {
    const message = await assertDeviceFails('step', 'PJRT_Buffer_OpaqueDeviceMemoryDataPointer');
    assert.match(message, /^the GPU has faulted: .*is not in its all-reduce buffer/);
  });

  it('is the cause if the query of free memory notices it first @slow', async () => {
    // A rank queries the free memory once a second, so the job has to train for longer than that.
    const message = await assertDeviceFails('step', 'cuMemGetInfo_v2', { ...sharded, steps: 200 });
    assert.match(message, /^the GPU has faulted: .*querying the GPU's memory/);
  });

  it('is the cause if it occurs while the rank opens its GPU @slow', async () => {
    const faultTrigger = path.join(rig.directory, 'trigger');
    writeFileSync(faultTrigger, 'cuMemGetInfo_v2');
    const [end] = await endsOf(rig.start(await jobWith({ worldSize: 1 }, { faultTrigger })));
    assert.equal(end?.class, 'deviceFailed', end?.message);
    assert.match(end.message, /^the GPU has faulted: .*querying the GPU's memory/);
  });

  it('leaves the survivor of a job that has trained waiting, if a replacement cannot use its GPU @slow', async () => {
    const job = { worldSize: 2, program: programNamed('interrupted'), steps: 8, everySteps: 2, rejoin: true };
    const hanging = await jobWith(job, {}, { HANGS_AT_STEP: '5' });
    const workers = rig.start(hanging);
    await workers[0]!.waitForOutput(/wrote \S+step-2\./);
    workers[1]!.signal('SIGKILL');
    await workers[1]!.ended;

    const replace = (attempt: number, settings: EmulatorSettings) => {
      const env = { ...hanging.env, NCCL_HOSTID: 'node1', ...emulatorVariables(settings) };
      rig.replace(workers, 1, { ...hanging, envByWorker: [], attempt, env });
    };
    replace(2, { problem: 'Bootstrap : no socket interface found' });
    assert.equal((await workers[1]!.ended).termination?.class, 'engineMissing', outputs(workers));
    replace(3, {});
    const classes = (await endsOf(workers)).map((end) => end?.class);
    assert.deepEqual(classes, ['done', 'done'], outputs(workers));
    assert.match(workers[0]!.output, /failed first \(engineMissing\)[^]*rejoining in attempt 3/);
  });

  it('is the cause of an uncaught exception @slow', async () => {
    const faultTrigger = path.join(rig.directory, 'trigger');
    const alone = { ...sharded, worldSize: 1, sharding: 'None', parameters: { batchMs: 2000 } } as const;
    const fault = { FAULT_PHASE: 'data', FAULT_CALL: 'cuEventRecord' };
    const [end] = await endsOf(rig.start(await jobWith(alone, { faultTrigger }, fault)));
    assert.equal(end?.class, 'deviceFailed', end?.message);
    assert.match(end.message, /^the GPU has faulted: .*uncaught exception/s);
  });

  for (const phase of ['step', 'validation', 'save']) {
    it(`is the cause before each kind of call in a ${phase} @long`, async () => {
      const calls = path.join(rig.directory, 'calls');
      await complete(rig, await jobWith(sharded, { calls }));
      const lines = readFileSync(calls, 'utf8').split('\n');
      const inPhase = lines.slice(lines.indexOf(`begin ${phase}`), lines.indexOf(`end ${phase}`));
      const kinds = new Set(inPhase.filter((line) => !/^(begin|end) /.test(line)));
      console.log(`      ${[...kinds].join(', ')}`);
      assert.ok(kinds.has('PJRT_Buffer_ToHostBuffer'));
      for (const call of kinds) await assertDeviceFails(phase, call);
    });
  }

  describe('that only the question to the driver would show', () => {
    /** No step queries a stream, so the worker notices this fault only if it asks the driver. */
    function unnoticedFault(): EmulatorSettings {
      const faultTrigger = path.join(rig.directory, 'trigger');
      writeFileSync(faultTrigger, 'cuStreamQuery');
      return { faultTrigger };
    }
    const hanging = { parameters: { fault: { rank: 0, step: 3, kind: 'hang' } }, everySteps: 1 };

    it('turns a loss of NaN into deviceFailed, which stays nonFinite on a sound GPU @slow', async () => {
      const job = { worldSize: 1, parameters: { fault: { rank: 0, step: 2, kind: 'nan' } } };
      const [sound] = await endsOf(rig.start(await jobWith(job, {})));
      const [faulted] = await endsOf(rig.start(await jobWith(job, unnoticedFault())));
      assert.deepEqual([sound?.class, faulted?.class], ['nonFinite', 'deviceFailed']);
    });

    it('turns an error of the program into deviceFailed, which stays program on a sound GPU', async () => {
      const job = { worldSize: 1, parameters: { fault: { rank: 0, step: 2, kind: 'tooShort' } } };
      const [sound] = await endsOf(rig.start(await jobWith(job, {})));
      const [faulted] = await endsOf(rig.start(await jobWith(job, unnoticedFault())));
      assert.deepEqual([sound?.class, faulted?.class], ['program', 'deviceFailed'], sound?.message);
    });

    it('does not change the class of a lost peer @slow', async () => {
      const workers = rig.start(await jobWith({ ...hanging, worldSize: 2 }, unnoticedFault()));
      await workers[0]!.waitForOutput(/wrote \S+step-/);
      workers[0]!.signal('SIGKILL');
      assert.equal((await workers[1]!.ended).termination?.class, 'peerLost', outputs(workers));
    });

    it('keeps the survivor of a lost peer from rejoining with its faulted context @slow', async () => {
      const workers = rig.start(await jobWith({ ...hanging, worldSize: 2, rejoin: true }, unnoticedFault()));
      await workers[0]!.waitForOutput(/wrote \S+step-/);
      workers[0]!.signal('SIGKILL');
      const { termination } = await workers[1]!.ended;
      assert.equal(termination?.class, 'peerLost', outputs(workers));
      assert.match(termination.message, /cannot rejoin, because its GPU has faulted: an illegal memory access/);
    });

    it('does not change the class of a stop @slow', async () => {
      const [only] = rig.start(await jobWith({ ...hanging, worldSize: 1, gracePeriodSeconds: 3 }, unnoticedFault()));
      await only!.waitForOutput(/wrote \S+step-/);
      only!.signal('SIGTERM');
      assert.equal((await only!.ended).termination?.class, 'terminated', only!.output);
    });

    it('does not change the class of a lack of memory @slow', async () => {
      const job = { worldSize: 1, program: programNamed('exhausting'), env: { HAYATE_GPU_MEMORY_LIMIT_MIB: '256' } };
      const [end] = await endsOf(rig.start(await jobWith(job, unnoticedFault())));
      assert.equal(end?.class, 'outOfMemory', end?.message);
    });

    it('is not asked for if the program fails before the GPU is opened @slow', async () => {
      const job = { worldSize: 1, program: programNamed('missing') };
      const [end] = await endsOf(rig.start(await jobWith(job, unnoticedFault())));
      assert.equal(end?.class, 'program', end?.message);
      assert.ok(!existsSync(path.join(rig.directory, 'ledger')), 'the worker has created a CUDA context');
    });
  });
});
