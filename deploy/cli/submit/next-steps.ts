import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { exportCommands, type JobResult } from '../progress/report.ts';
import { contextFlags } from './access.ts';

/**
 * Closing hints of `hayate submit`: how to download trained models, and how to follow or stop unfinished jobs.
 * @param jobs the jobs as they were last seen
 * @param results results of the finished jobs
 */
export function nextSteps(
  jobs: readonly TrainingJob[],
  results: readonly (Pick<JobResult, 'state'> & Partial<Pick<JobResult, 'ranks'>>)[],
  access: Pick<ClusterAccess, 'context'>,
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
    ...jobs.filter((job) => resultOf(job) === undefined).flatMap((job) => detachHints(job, access)),
  ];
}

function detachHints(job: TrainingJob, access: Pick<ClusterAccess, 'context'>): string[] {
  const { name } = job.metadata;
  const kubectl = `kubectl ${contextFlags(access, job.metadata.namespace)}`;
  return [
    `${name} ${outlookOf(job)}.`,
    '  follow it     run the same command again, or',
    `                ${kubectl} get trainingjob ${name} --watch`,
    `  stop it       ${kubectl} delete trainingjob ${name}`,
  ];
}

function outlookOf({ spec, status = {} }: TrainingJob): string {
  const isRefused = conditionOf(status, 'Accepted')?.status === 'False';
  if (isRefused) return 'stays on the cluster, but the operator refuses its spec; its condition Accepted says why';
  return spec.suspend ? 'stays suspended until you set spec.suspend to false' : 'keeps running on the cluster';
}
