import type { Job } from './labels.ts';

const kueue = 'kueue.x-k8s.io';

/**
 * Labels and annotations that make an attempt's workers a Kueue pod group, for gang scheduling. The job's Kueue labels
 * select its queue and priority. Clusters without Kueue ignore them.
 *
 * Without `retriable-in-group: "false"`, Kueue would hold the quota of failed or deleted workers until they are
 * replaced. With it, a group cannot restart, so each attempt is a new group. The group name includes the job's UID
 * because Kueue may still track a deleted job with the same name.
 */
export function queueGroupOf({ name, uid, labels = {}, spec }: Job, attempt: number) {
  const ofJob = Object.entries(labels).filter(([label]) => label.startsWith(`${kueue}/`));
  return {
    labels: { ...Object.fromEntries(ofJob), [`${kueue}/pod-group-name`]: `${name}-a${attempt}-${uid.slice(0, 5)}` },
    annotations: {
      [`${kueue}/pod-group-total-count`]: String(spec.workers.replicas),
      [`${kueue}/retriable-in-group`]: 'false',
    },
  };
}
