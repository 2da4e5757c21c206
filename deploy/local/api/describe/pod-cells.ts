import type { ContainerStatus, Pod } from '@hayate/operator/kube/core.ts';
import type { KubeObject } from '../kinds/object.ts';
import { ageSince } from './ages.ts';

const read = (object: KubeObject) => object as Partial<Pod>;
const statuses = (object: KubeObject): ContainerStatus[] => read(object).status?.containerStatuses ?? [];

/** Formats ready and total containers, such as `1/2`. */
export function podReady(object: KubeObject): string {
  const ready = statuses(object).filter((c) => c.ready === true && c.state?.running !== undefined).length;
  return `${ready}/${read(object).spec?.containers?.length ?? 0}`;
}

/**
 * The STATUS column. In order of precedence: Terminating, a waiting or terminated container's reason, the pod's reason,
 * its phase. Source: printPod in Kubernetes' printers.
 */
export function podStatus(object: KubeObject): string {
  const { status } = read(object);
  const phase = status?.phase ?? 'Unknown';
  let text = nonEmpty(status?.reason) ?? phase;
  let running = false;
  for (const container of statuses(object).toReversed()) {
    text = containerReason(container) ?? text;
    running ||= container.ready === true && container.state?.running !== undefined;
  }
  if (text === 'Completed' && running) {
    const ready = status?.conditions?.some((c) => c.type === 'Ready' && c.status === 'True') === true;
    text = ready ? 'Running' : 'NotReady';
  }
  const over = phase === 'Succeeded' || phase === 'Failed';
  return object.metadata.deletionTimestamp !== undefined && !over ? 'Terminating' : text;
}

function containerReason({ state }: ContainerStatus): string | undefined {
  const waiting = nonEmpty(state?.waiting?.reason);
  if (waiting !== undefined) return waiting;
  const ended = state?.terminated;
  if (ended === undefined) return undefined;
  const signal = ended.signal ?? 0;
  return nonEmpty(ended.reason) ?? (signal === 0 ? `ExitCode:${ended.exitCode ?? 0}` : `Signal:${signal}`);
}

/** Formats the total restart count and the time since the last restart. */
export function podRestarts(object: KubeObject, now: Date): string {
  const count = statuses(object).reduce((sum, container) => sum + (container.restartCount ?? 0), 0);
  const ends = statuses(object).flatMap((container) => container.lastState?.terminated?.finishedAt ?? []);
  const last = ends.toSorted().at(-1);
  return count === 0 || last === undefined ? String(count) : `${count} (${ageSince(last, now)} ago)`;
}

export function podIp(object: KubeObject): string {
  return nonEmpty(read(object).status?.podIP) ?? '<none>';
}

function nonEmpty(text: string | undefined): string | undefined {
  return text === '' ? undefined : text;
}
