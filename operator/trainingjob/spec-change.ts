import { isObject } from '@hayate/crds/object-meta.ts';
import { parseWithinLimits } from '@hayate/crds/size-limits.ts';
import { unobserved } from '@hayate/crds/trainingjob.ts';
import { configVariable } from '@hayate/crds/worker-config.ts';
import type { Pod } from '../kube/core.ts';
import type { EventContent } from '../kube/events.ts';
import { isFinished, normal, warning } from './conditions.ts';
import type { Job } from './desired/labels.ts';
import { desiredPod } from './desired/pod.ts';
import type { Observed } from './observe.ts';
import { attemptOf, indexOf } from './worker-pod.ts';

const specFields: Readonly<Record<string, string>> = {
  startupSeconds: 'limits.startupSeconds',
  rejoin: 'failurePolicy.restartStrategy',
};

/**
 * Returns events for a spec change that is deferred or ignored, with advice on how to apply it. Running workers keep
 * the config that they started with.
 * @param worker a pod of the current attempt
 */
export function specChangeEvents({ status, identity }: Observed, job: Job, worker?: Pod): EventContent[] {
  const { observedGeneration = unobserved } = status;
  if (observedGeneration === unobserved || observedGeneration >= job.generation) return [];
  if (isFinished(status)) {
    const stays = 'the job has finished, so only changes to spec.cleanup have an effect';
    const advice = `to continue training, apply the job under another name with checkpoint.resumeFrom: ${identity.name}`;
    return [warning('AlreadyFinished', `${stays}; ${advice}`)];
  }
  if (worker === undefined) return [];
  const before = settingsOf(worker);
  const now = settingsOf(desiredPod(job, indexOf(worker), attemptOf(worker), ''));
  // Do not compare the operator version in the pod's config, because an operator upgrade is not a spec change.
  const { version: _, ...comparable } = before;
  const changed = Object.keys(comparable).filter(
    (name) => name in now && JSON.stringify(before[name]) !== JSON.stringify(now[name]),
  );
  if (changed.length === 0) return [];
  const fields = changed.map((name) => specFields[name] ?? name).join(', ');
  const advice = 'to restart them now from the last checkpoint, set suspend to true and then to false';
  return [normal('ChangeDeferred', `${fields}: the change takes effect when the workers next start; ${advice}`)];
}

/** Whether `worker` has the config that a new pod of `job` would get, including the operator version. */
export function hasCurrentConfig(worker: Pod, job: Job): boolean {
  const before = settingsOf(worker);
  const now = settingsOf(desiredPod(job, indexOf(worker), attemptOf(worker), ''));
  const isSame = (name: string) => JSON.stringify(before[name]) === JSON.stringify(now[name]);
  return 'job' in before && Object.keys(now).every(isSame);
}

function settingsOf(pod: Pod): Record<string, unknown> {
  const config = pod.spec.containers.flatMap(({ env = [] }) => env).find(({ name }) => name === configVariable)?.value;
  // A tenant can create a pod that claims to belong to the job, with any text as its config.
  const settings = parseWithinLimits(config ?? '');
  return isObject(settings) ? settings : {};
}
