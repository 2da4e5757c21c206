/** What the tests of ranks on one GPU share. */
import { env } from 'node:process';
import { installProblem } from '../../worker/engine/testing/native-setup.ts';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { type Mps, startMps } from '../../worker/engine/xla/nccl/mps.ts';
import { engineEnvOf } from './engine-env.ts';
import { type Completed, complete, programNamed } from './outcomes.ts';
import { range, type WorkerGroupOptions, type WorkerProcess, WorkerRig } from './worker-group.ts';

const engineEnv = engineEnvOf(env);

/** Lets NCCL ranks share a GPU, and leaves capacity for the other ranks' kernels. */
const shared = { NCCL_MULTI_RANK_GPU_ENABLE: '1', NCCL_MAX_CTAS: '8', HAYATE_GPU_MEMORY_LIMIT_MIB: '2048' };
/** HAYATE_TEST_DEVICE=cpu is a dry run on XLA's CPU plugin, which all-reduces through the host. */
export const isDryRun = env['HAYATE_TEST_DEVICE'] === 'cpu';
export const onGpus = {
  device: isDryRun ? 'cpu' : 'gpu',
  env: { ...engineEnv, ...shared, HAYATE_ENGINE: 'xla' },
} as const;
/** Kills per world size, and steps per run. See docs/development/gpus.md. */
export const kills = Number(env['KILLS'] ?? 1);
export const steps = Number(env['STEPS'] ?? 20);
export const images = { ...onGpus, program: programNamed('convolutional'), deterministic: true, steps, everySteps: 5 };
export const long: WorkerGroupOptions = { ...onGpus, steps: 100_000, parameters: { batchMs: 20 }, everySteps: 100_000 };
export const connecting = isDryRun ? /built the model/ : /connecting the GPUs/;

export let rig: WorkerRig;
export let otherRig: WorkerRig;
/** Killing a client of an MPS server faults the GPU work of its other clients, so each emulated node has a server. */
let servers: (Mps | undefined)[] = [];
const stopMps = () => Promise.all(servers.splice(0).map(async (server) => await server?.stop()));

/** New MPS clients can hang after a client was killed. */
export async function restartMps(): Promise<void> {
  await stopMps();
  servers = isDryRun ? [] : [await startMps(env), await startMps(env)];
  Object.assign(onGpus.env, servers[0]?.environment);
}

/** The variables that put a worker on an emulated node. Node 2 shares the MPS server of 0. See {@link restartMps}. */
export const onNode = (node: number) => ({ NCCL_HOSTID: `node${node}`, ...servers[node]?.environment });

/** Adds the hooks of a suite whose ranks all share one GPU. */
export function shareOneGpu(suite: Mocha.Suite): void {
  suite.timeout(180_000 * kills);
  before(function () {
    if (!isDryRun && env['HAYATE_TEST_DEVICE'] !== 'gpu') skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
    const problem = installProblem(env, isDryRun ? 'cpu' : 'gpu');
    if (problem !== undefined) skipTest(this, problem);
  });
  beforeEach(async () => {
    [rig, otherRig] = [new WorkerRig(), new WorkerRig()];
    await restartMps();
  });
  afterEach(async () => {
    await Promise.all([rig.close(), otherRig.close()]);
    await stopMps();
  });
}

/** Runs two independent jobs. On a GPU they run concurrently, since startup takes most of their time. */
export async function completeBoth(
  first: WorkerGroupOptions,
  second: WorkerGroupOptions,
): Promise<[Completed, Completed]> {
  const running = complete(rig, first);
  if (isDryRun) await running;
  return await Promise.all([running, complete(otherRig, second)]);
}

export const started = (workers: readonly WorkerProcess[]) =>
  Promise.all(workers.map((worker) => worker.waitForOutput(/from step \d+ to/)));
/** One worker whose processes all use the same GPU. */
export const inOneWorker = (worldSize: number) => ({
  worldSize,
  processesPerWorker: worldSize,
  env: { ...onGpus.env, CUDA_VISIBLE_DEVICES: range(worldSize).fill(0).join() },
});
/** Slows an attempt down and keeps it from finishing, so that it can be killed. The batches do not change. */
export const unfinished = { parameters: { batchMs: 20, fault: { rank: 0, step: steps - 1, kind: 'hang' } } };
export const bytesSent = ({ reports }: Completed) =>
  reports.map(({ communication }) => Object.values(communication.bytesByCollective).reduce((sum, n) => sum + n, 0));
