import type { Pod } from '../../kube/core.ts';
import type { KubeObject, Resource } from '../../kube/object.ts';
import type { OptionalCache } from '../../kube/optional-api.ts';
import type { Job } from '../desired/labels.ts';
import type { ConditionReason } from '../reasons.ts';

/** An adapter for a gang scheduler, which schedules either all workers of a job or none. All methods are pure. */
export interface GangScheduler {
  /** The scheduler's PodGroup resource, which the operator watches. The resource may be missing from a cluster. */
  resource: Resource;
  /** If the job cannot be submitted to the scheduler yet, returns the reason. */
  problem?(api: OptionalCache): { reason: ConditionReason; message: string } | undefined;
  /** Returns the name of the job's PodGroup, or undefined if the job does not use this scheduler. */
  groupName(job: Job): string | undefined;
  podGroup(job: Job, group: string): KubeObject & { spec: object };
  join(pod: Pod, group: string): Pod;
  groupOf(pod: Pod): string | undefined;
}

export interface GangIntegration {
  scheduler: GangScheduler;
  api: OptionalCache;
}
