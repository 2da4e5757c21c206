import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import type { JobResult } from '../progress/report.ts';

/** Options with which kubectl and hayate find a job from anywhere. */
export const options = (
  { metadata: { namespace } }: Pick<TrainingJob, 'metadata'>,
  { context }: Pick<ClusterAccess, 'context'>,
): string => `--context ${context} --namespace ${namespace}`;

/**
 * What `hayate submit` says at its end: how to download the models that have been trained, and how to follow and to stop the jobs that go on.
 * @param results of the jobs that have ended
 */
export function nextSteps(
  jobs: readonly Pick<TrainingJob, 'metadata'>[],
  results: readonly Pick<JobResult, 'state'>[],
  access: Pick<ClusterAccess, 'context'>,
): string[] {
  const stateOf = ({ metadata: { name, namespace } }: Pick<TrainingJob, 'metadata'>) =>
    results.find(({ state }) => state.name === name && state.namespace === namespace)?.state;
  const kept = jobs.filter((job) => {
    const state = stateOf(job);
    return state?.phase === 'Succeeded' && state.keepsModel === true;
  });
  const commands = kept.map((job) => `  npx hayate export ${job.metadata.name} ${options(job, access)}`);
  const heading = 'To download the model, and a page that shows how it was trained:';
  return [
    ...(commands.length === 0 ? [] : [heading, ...commands]),
    ...jobs.filter((job) => stateOf(job) === undefined).flatMap((job) => detachHints(job, access)),
  ];
}

function detachHints(job: Pick<TrainingJob, 'metadata'>, access: Pick<ClusterAccess, 'context'>): string[] {
  const { name } = job.metadata;
  const kubectl = `kubectl ${options(job, access)}`;
  return [
    `${name} goes on without this terminal.`,
    '  follow it     run the same command again, or',
    `                ${kubectl} get trainingjob ${name} --watch`,
    `  stop it       ${kubectl} delete trainingjob ${name}`,
  ];
}
