import { acceleratorOf, gpuResource } from '@hayate/crds/accelerator.ts';
import { ranksOf } from '@hayate/crds/ranks.ts';
import { type TrainingJobSpec, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { type VisibleDevice, visibleDevices } from '@hayate/worker/engine/install/cuda/verdict.ts';
import { findGpus } from '@hayate/worker/engine/install/machine.ts';
import { sharedGpuEnvironment } from '@hayate/worker/engine/native/gpu/shared-gpu.ts';
import type { Manifest } from './manifest.ts';
import { CommandProblem } from './problem.ts';

/** What a cluster on this machine is started with. */
export interface OfferedGpus {
  /** Names for CUDA_VISIBLE_DEVICES. A GPU that several ranks share is listed several times. */
  gpus: readonly string[];
  /** With what ranks that share a GPU need. */
  environment: NodeJS.ProcessEnv;
}

/** Offers the GPUs of this machine that CUDA_VISIBLE_DEVICES permits. */
export async function machineGpus(jobs: readonly Manifest[], env: NodeJS.ProcessEnv): Promise<OfferedGpus> {
  return offerGpus(jobs, visibleDevices({ gpus: await findGpus(), visibleDevices: env['CUDA_VISIBLE_DEVICES'] }), env);
}

/** Offers each GPU once. With HAYATE_SHARE_GPU=1, and fewer GPUs than the largest job has ranks, each is offered several times. */
export function offerGpus(
  jobs: readonly Manifest[],
  devices: readonly VisibleDevice[],
  env: NodeJS.ProcessEnv,
): OfferedGpus {
  const gpus = devices.map(({ name }) => name);
  const ranks = Math.max(0, ...jobs.map(workersOf).filter(asksForGpus).map(ranksOf));
  const ranksOfEach = Math.ceil(ranks / gpus.length);
  if (env['HAYATE_SHARE_GPU'] !== '1' || gpus.length === 0 || ranksOfEach <= 1) return { gpus, environment: env };
  const memoryMiB = Math.min(...devices.map(({ gpu }) => gpu.memoryMiB));
  return {
    gpus: Array.from({ length: ranksOfEach }, () => gpus).flat(),
    environment: { ...sharedGpuEnvironment(ranksOfEach, { memoryMiB }), ...env },
  };
}

const workersOf = ({ object }: Manifest) => trainingJobSpec.parse(object.spec).workers;
const asksForGpus = (workers: TrainingJobSpec['workers']) => acceleratorOf(workers) === gpuResource;

/** Throws a CommandProblem that names every job with more ranks than this machine has GPUs. */
export function refuseMissingGpus(jobs: readonly Manifest[], gpus: readonly string[]): void {
  const problems = jobs.flatMap((job) => {
    const workers = workersOf(job);
    const resourceName = acceleratorOf(workers);
    if (resourceName === '') return [];
    const has = resourceName === gpuResource ? gpus.length : 0;
    const missing = ranksOf(workers) - has;
    return missing > 0 ? [`${job.file}: ${shortageOf(job.name, workers, has, missing)}`] : [];
  });
  if (problems.length > 0) throw new CommandProblem('Insufficient', problems.join('\n'));
}

function shortageOf(name: string, workers: TrainingJobSpec['workers'], has: number, missing: number) {
  const isSeveral = workers.processesPerWorker > 1;
  const resourceName = acceleratorOf(workers);
  const one = isSeveral ? 'process' : 'worker';
  const each = ranksOf(workers) === 1 ? 'for its worker' : `one for each ${one}`;
  const needs = `${name} needs ${ranksOf(workers)} ${resourceName}, ${each}; this machine has ${has === 0 ? 'none' : has}`;
  const fewer =
    has === 0 ? '' : `set workers.replicas to ${has}${isSeveral ? ' and workers.processesPerWorker to 1' : ''}, or `;
  const none =
    workers.resourceName === ''
      ? `remove ${resourceName} from the container's limits`
      : `set workers.resourceName to ''`;
  const shared =
    has === 0 ? '' : ', or try it out with HAYATE_SHARE_GPU=1: its ranks then share the GPUs, which is slow';
  const advice = `${fewer}${none} to compute on the CPU${shared}`;
  return `${needs}: ${missing} missing; ${advice} (npx hayate native doctor says what was found)`;
}
