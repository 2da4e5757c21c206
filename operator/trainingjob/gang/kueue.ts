import type { GangScheduler } from './scheduler.ts';

const prefix = 'kueue.x-k8s.io';
const groupLabel = `${prefix}/pod-group-name`;

/**
 * Kueue's plain pod groups. Jobs without a queue name form a group too, because Kueue may assign them the namespace's
 * default LocalQueue. Clusters without Kueue ignore the labels.
 */
export const kueue: GangScheduler = {
  resource: { group: prefix, version: 'v1beta2', plural: 'localqueues' },
  problem({ namespace, spec }, { availability, store }) {
    const queue = spec.scheduling?.queueName;
    // Kueue enforces the queue even if the operator may not read it.
    if (queue === undefined || availability === 'forbidden') return undefined;
    if (availability === 'missing') {
      const message = `scheduling.queueName requires Kueue, but the cluster does not serve ${prefix}/v1beta2; install Kueue`;
      return { reason: 'GangSchedulerUnavailable', message };
    }
    if (store.get(`${namespace}/${queue}`) !== undefined) return undefined;
    const message = `LocalQueue ${queue} does not exist in namespace ${namespace}; create it, or suspend the job and correct scheduling.queueName`;
    return { reason: 'QueueNotFound', message };
  },
  // A finished group cannot restart, and Kueue may still track a deleted job with the same name.
  groupName: ({ name, uid }, attempt) => `${name}-a${attempt}-${uid.slice(0, 5)}`,
  join(pod, group, { labels: jobLabels = {}, spec }) {
    const queue = spec.scheduling?.queueName;
    const labels = {
      ...pod.metadata.labels,
      ...Object.fromEntries(Object.entries(jobLabels).filter(([label]) => label.startsWith(`${prefix}/`))),
      ...(queue !== undefined && { [`${prefix}/queue-name`]: queue }),
      [groupLabel]: group,
    };
    const annotations = {
      ...pod.metadata.annotations,
      [`${prefix}/pod-group-total-count`]: String(spec.workers.replicas),
      // Releases the quota once all pods have terminated. Until then, failed pods can still be replaced.
      [`${prefix}/retriable-in-group`]: 'false',
      // By default Kueue hashes the affinity, and would not admit a replacement that avoids a node.
      [`${prefix}/role-hash`]: 'worker',
    };
    return { ...pod, metadata: { ...pod.metadata, labels, annotations } };
  },
  // Kueue deletes the replacement as an excess pod, and a pod on a lost node may never reach the phase Failed.
  blocksReplacement: ({ metadata, status }) =>
    metadata.labels?.[`${prefix}/managed`] === 'true' && status?.phase === 'Running',
  groupOf: ({ metadata }) => metadata.labels?.[groupLabel],
};
