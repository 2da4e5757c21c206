import { acceleratorOf, claimsGpus, gpuResource } from '@hayate/crds/accelerator.ts';
import { type TrainingJobSpec, trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { worldSizeOf } from '@hayate/crds/world-size.ts';
import { allocateGpus, type OfferedGpus, type VisibleGpus, visibleGpus } from '@hayate/worker/inspect/gpus.ts';
import { CommandError } from './command-error.ts';
import type { Manifest } from './manifest.ts';

/** Lists the GPUs that the local cluster may give to pods. Only GPUs that CUDA_VISIBLE_DEVICES permits are listed. */
export async function machineGpus(jobs: readonly Manifest[], env: NodeJS.ProcessEnv): Promise<OfferedGpus> {
  return offerGpus(jobs, await visibleGpus(env), env);
}

/** Allocates the GPUs for the largest job. */
export function offerGpus(jobs: readonly Manifest[], devices: VisibleGpus, env: NodeJS.ProcessEnv): OfferedGpus {
  const ranks = Math.max(0, ...jobs.map(workersOf).filter(requestsGpus).map(worldSizeOf));
  return allocateGpus(ranks, devices, env);
}

const workersOf = ({ object }: Manifest) => trainingJobSpec.parse(object.spec).workers;
const requestsGpus = (workers: TrainingJobSpec['workers']) => acceleratorOf(workers) === gpuResource;

/** @throws CommandError if a job uses resource claims, or needs more GPUs than this machine has */
export function requireGpus(jobs: readonly Manifest[], gpus: readonly string[]): void {
  const problems = jobs.flatMap((job) => {
    const workers = workersOf(job);
    if (claimsGpus(workers)) {
      return `${job.file}: ${job.name} gets its GPUs by resource claims, which need a cluster; to run it on this machine, set workers.resourceName to ${gpuResource}, or remove resources.claims to train on the CPU`;
    }
    const resourceName = acceleratorOf(workers);
    if (resourceName === '') return [];
    const has = resourceName === gpuResource ? gpus.length : 0;
    const missing = worldSizeOf(workers) - has;
    return missing > 0 ? [`${job.file}: ${shortageOf(job.name, workers, has, missing)}`] : [];
  });
  if (problems.length > 0) throw new CommandError('Insufficient', problems.join('\n'));
}

function shortageOf(name: string, workers: TrainingJobSpec['workers'], has: number, missing: number) {
  const isSeveral = workers.processesPerWorker > 1;
  const resourceName = acceleratorOf(workers);
  const one = isSeveral ? 'process' : 'worker';
  const each = worldSizeOf(workers) === 1 ? 'for its worker' : `one for each ${one}`;
  const needs = `${name} needs ${worldSizeOf(workers)} ${resourceName}, ${each}; this machine has ${has === 0 ? 'none' : has}`;
  const fewer =
    has === 0 ? '' : `set workers.replicas to ${has}${isSeveral ? ' and workers.processesPerWorker to 1' : ''}, or `;
  const none =
    workers.resourceName === ''
      ? `remove ${resourceName} from the container's limits`
      : `set workers.resourceName to ''`;
  const shared = has === 0 ? '' : ', or set HAYATE_SHARE_GPU=1 to share GPUs between ranks, which is slow';
  const advice = `${fewer}${none} to train on the CPU${shared}`;
  return `${needs}: ${missing} missing; ${advice} (npx hayate doctor lists the detected GPUs)`;
}
