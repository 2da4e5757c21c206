import { isDeepStrictEqual } from 'node:util';
import { isObject } from '@hayate/crds/object-meta.ts';
import { parseWithinLimits } from '@hayate/crds/size-limits.ts';
import { unobserved } from '@hayate/crds/trainingjob.ts';
import { withoutUnknownFields } from '@hayate/crds/version.ts';
import { configVariable, workerConfig } from '@hayate/crds/worker-config.ts';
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
  const changed = changedSettings(worker, job);
  if (changed.length === 0) return [];
  const fields = changed.map((name) => specFields[name] ?? name).join(', ');
  const advice = 'to restart them now from the last checkpoint, set suspend to true and then to false';
  return [normal('ChangeDeferred', `${fields}: the change takes effect when the workers next start; ${advice}`)];
}

/** Whether `worker` has the config that a new pod of `job` would get. The operator's version may differ. */
export function hasCurrentConfig(worker: Pod, job: Job): boolean {
  return 'job' in settingsOf(worker) && changedSettings(worker, job).length === 0;
}

/** Names the fields in which the config of a new pod would differ from that of `worker`, because of the spec. */
function changedSettings(worker: Pod, job: Job): string[] {
  const before = settingsOf(worker);
  const now = settingsOf(desiredPod(job, indexOf(worker), attemptOf(worker), ''));
  if (before['version'] === now['version'])
    return Object.keys(now).filter((name) => !isDeepStrictEqual(before[name], now[name]));
  // An upgrade is no change of the spec. So each field is read as this version reads it, with today's defaults and
  // without unknown keys. A field that the other version has not written is left out.
  const shared = Object.entries(workerConfig.shape).filter(([name]) => name in before && name in now);
  return shared.flatMap(([name, schema]) => {
    const read = (settings: typeof now) => schema.safeParse(withoutUnknownFields(schema, settings[name])).data;
    return name === 'version' || isDeepStrictEqual(read(before), read(now)) ? [] : name;
  });
}

/** The worker config of a pod, without validation. */
export function settingsOf(pod: Pod): Record<string, unknown> {
  const config = pod.spec.containers.flatMap(({ env = [] }) => env).find(({ name }) => name === configVariable)?.value;
  // A tenant can create a pod that claims to belong to the job, with any text as its config.
  const settings = parseWithinLimits(config ?? '');
  return isObject(settings) ? settings : {};
}
