import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { exportCommands, type JobResult } from '../progress/report.ts';
import { contextFlags } from './access.ts';

/**
 * Closing hints of `hayate submit`: how to download trained models, and how to follow or stop unfinished jobs.
 * @param jobs the jobs as they were last seen
 * @param results results of the finished jobs
 * @param hasGeneratedNames whether any manifest has `generateName`, so that the same command would create another job
 */
export function nextSteps(
  jobs: readonly TrainingJob[],
  results: readonly (Pick<JobResult, 'state'> & Partial<Pick<JobResult, 'ranks'>>)[],
  access: Pick<ClusterAccess, 'context'>,
  hasGeneratedNames = false,
): string[] {
  const resultOf = ({ metadata: { name, namespace } }: Pick<TrainingJob, 'metadata'>) =>
    results.find(({ state }) => state.name === name && state.namespace === namespace);
  const commands = jobs.flatMap((job) => {
    const { state, ranks } = resultOf(job) ?? {};
    if (state?.phase !== 'Succeeded' || state.isModelPersistent !== true || ranks?.[0]?.steps === 0) return [];
    return exportCommands(state.name, `${state.name} ${contextFlags(access, job.metadata.namespace)}`, ranks?.[0]);
  });
  const isInS3 = results.some(({ ranks }) => ranks?.[0]?.model?.startsWith('s3://'));
  const heading = `To download the model and its training report${isInS3 ? ", with the bucket's credentials" : ''}:`;
  return [
    ...(commands.length === 0 ? [] : [heading, ...commands]),
    ...jobs.filter((job) => resultOf(job) === undefined).flatMap((job) => detachHints(job, access, hasGeneratedNames)),
  ];
}

function detachHints(job: TrainingJob, access: Pick<ClusterAccess, 'context'>, hasGeneratedNames: boolean): string[] {
  const { name } = job.metadata;
  const kubectl = `kubectl ${contextFlags(access, job.metadata.namespace)}`;
  const watch = `${kubectl} get trainingjob ${name} --watch`;
  const following = hasGeneratedNames
    ? [watch, '(do not repeat this command: with generateName, it would start another job)']
    : ['run the same command again, or', watch];
  return [
    `${name} ${outlookOf(job)}.`,
    `  follow it     ${following[0]}`,
    `                ${following[1]}`,
    `  stop it       ${kubectl} delete trainingjob ${name}`,
  ];
}

function outlookOf({ spec, status = {} }: TrainingJob): string {
  const isRefused = conditionOf(status, 'Accepted')?.status === 'False';
  if (isRefused) return 'stays on the cluster, but the operator refuses its spec; its condition Accepted says why';
  return spec.suspend ? 'stays suspended until you set spec.suspend to false' : 'keeps running on the cluster';
}
