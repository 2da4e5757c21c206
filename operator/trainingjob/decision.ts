import type { CredentialsReference } from '@hayate/crds/credentials.ts';
import type { JobDefaults } from '@hayate/crds/job-defaults.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { boundedWaits, unboundedWaits } from '@hayate/crds/waiting.ts';
import type { NetworkPolicy, Pod, Service } from '../kube/core.ts';
import type { EventContent } from '../kube/events.ts';
import type { KueueCaches, Workload } from '../kube/kueue.ts';
import type { KubeObject, Resource } from '../kube/object.ts';
import type { Job } from './desired/labels.ts';
import type { GangIntegration } from './gang/scheduler.ts';

export interface Patch {
  metadata?: { resourceVersion?: string | undefined; [field: string]: unknown };
  [field: string]: unknown;
}

/** `graceSeconds` defaults to the pod's terminationGracePeriodSeconds. */
export interface DeletePod {
  kind: 'deletePod';
  name: string;
  uid: string;
  graceSeconds?: number;
  /** A patch to apply before the deletion. The pod is deleted even if the API server rejects the patch. */
  patch?: object;
}

export type Action =
  | { kind: 'createService'; service: Service }
  | { kind: 'patchService'; name: string; patch: object }
  | { kind: 'createNetworkPolicy'; policy: NetworkPolicy }
  | { kind: 'patchNetworkPolicy'; name: string; patch: object }
  | { kind: 'createPodGroup'; resource: Resource; podGroup: KubeObject }
  | { kind: 'createPod'; pod: Pod }
  | { kind: 'patchPod'; name: string; patch: Patch }
  | DeletePod
  | { kind: 'createWorkload'; workload: Workload }
  /** `next` is a second patch. It is sent right after `patch`, without waiting for the informer cache to update. */
  | { kind: 'patchWorkload'; name: string; patch: object; subresource?: 'status'; next?: Patch | undefined }
  | { kind: 'deleteWorkload'; name: string; uid: string }
  | { kind: 'deleteJob'; name: string; uid: string };

/** The addresses of the running attempt's workers. The operator polls these workers for status reports. */
export interface ReportSource {
  uid: string;
  attempt: number;
  /** Rank 0, followed by a few other workers. The others are polled only if rank 0 is not training normally. */
  workers: { pod: string; address: string; port: number }[];
  statusToken?: string | undefined;
  /** True until rank 0 has read its checkpoint. Until then, rank 0 reports step 0, which the operator ignores. */
  isStarting?: boolean;
}

/** A request for the Secret that holds the workers' credentials. It is made before an attempt starts. */
export interface CredentialsRequest {
  job: Job;
  attempt: number;
  /** The previous attempt's Secret, unless a worker rejected it. */
  reusable: CredentialsReference | undefined;
}

/** What a job waits for. A wait with a time limit must set `leftMs`, and the job is reconciled after that time. */
export type Wait =
  | { for: (typeof unboundedWaits)[number]; message: string }
  | { for: (typeof boundedWaits)[number]; message: string; leftMs: number };

/**
 * The result of planning one reconcile. When the operator makes a decision, the plan only records that decision in
 * `status`. The next reconcile reads the saved decision and acts on it.
 */
export interface Plan {
  actions: Action[];
  status: TrainingJobStatus;
  events: EventContent[];
  /** What the job waits for. `Nothing` only if the job trains, has finished, or is being deleted. */
  wait: Wait | 'Nothing';
  requeueAfterMs?: number;
  reportSource?: ReportSource;
  /**
   * If set, the operator makes sure that the workers' TLS Secret exists before it applies this plan. If that succeeds,
   * the operator stores a reference to the Secret in `status.credentials`.
   */
  credentialsRequest?: CredentialsRequest;
}

/** Returns a copy of `plan` that reconciles the job again within `afterMs`. */
export function withRequeue(plan: Plan, afterMs: number): Plan {
  return { ...plan, requeueAfterMs: Math.min(afterMs, plan.requeueAfterMs ?? afterMs) };
}

export function withActions(plan: Plan, actions: Action[]): Plan {
  return { ...plan, actions: [...plan.actions, ...actions] };
}

export interface PlanSettings {
  /** The operator's own service account, as `namespace/name`. Jobs must not use it. */
  serviceAccount?: string | undefined;
  jobDefaults?: JobDefaults | undefined;
  gangs?: readonly GangIntegration[];
  /** Undefined on a local cluster, which ignores queues. */
  kueue?: KueueCaches | undefined;
  workerImage: string;
  /** Default image for GPU workers. Falls back to `workerImage`. */
  gpuWorkerImage?: string | undefined;
  /** True on a local cluster. There, the kubelet provides a shared directory, so jobs need no checkpoint volume. */
  hasSharedVolume?: boolean | undefined;
}
