import type { Pod } from '../../kube/core.ts';
import type { KubeObject, Resource } from '../../kube/object.ts';
import type { OptionalCache } from '../../kube/optional-api.ts';
import type { Job } from '../desired/labels.ts';
import type { ConditionReason } from '../reasons.ts';

/** An integration with a component that places all workers of a job, or none. All methods are pure. */
export interface GangScheduler {
  /** The API whose objects the operator watches. A cluster need not serve it. */
  resource: Resource;
  /** Explains why the job cannot be submitted yet. */
  problem?(api: OptionalCache): { reason: ConditionReason; message: string } | undefined;
  /** Name of the job's group. Undefined if the job does not use this scheduler. */
  groupName(job: Job): string | undefined;
  /** The object of `resource` that represents a group. */
  podGroup(job: Job, group: string): KubeObject & { spec: object };
  join(pod: Pod, group: string): Pod;
  /** The group that a pod has joined. */
  groupOf(pod: Pod): string | undefined;
}

/** A scheduler and the observed state of its API. */
export interface GangIntegration {
  scheduler: GangScheduler;
  api: OptionalCache;
}
