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

/** One API call. */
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
  /** `next` is a second patch, sent right after the first without waiting for the cache to catch up. */
  | { kind: 'patchWorkload'; name: string; patch: object; subresource?: 'status'; next?: Patch | undefined }
  | { kind: 'deleteWorkload'; name: string; uid: string }
  | { kind: 'deleteJob'; name: string; uid: string };

/** The addresses at which the operator polls the workers of the running attempt for their reports. */
export interface ReportSource {
  uid: string;
  attempt: number;
  /** Rank 0 comes first. The few other workers are polled only while rank 0 does not report that it trains. */
  workers: { pod: string; address: string; port: number }[];
  /** True while rank 0 has not read its checkpoint. It then reports step 0, so only its startup progress is used. */
  isStarting?: boolean;
}

/** Requests the Secret for an attempt that is about to start. */
export interface CredentialsRequest {
  job: Job;
  attempt: number;
  /** The previous attempt's Secret, unless a worker rejected it. */
  reusable: CredentialsReference | undefined;
}

/** What a job waits for. A bounded wait must say when it ends, and the job is reconciled at that time. */
export type Wait =
  | { for: (typeof unboundedWaits)[number]; message: string }
  | { for: (typeof boundedWaits)[number]; message: string; leftMs: number };

/** Output of the planner. A decision is first persisted in the status, and the next reconcile acts on it. */
export interface Plan {
  actions: Action[];
  status: TrainingJobStatus;
  events: EventContent[];
  /** What the job waits for. `Nothing` only if the job trains, has finished, or is being deleted. */
  wait: Wait | 'Nothing';
  requeueAfterMs?: number;
  reportSource?: ReportSource;
  /** If set, `status` is written only after the request succeeds, with its result in `status.credentials`. */
  credentialsRequest?: CredentialsRequest;
}

/** Returns the plan with a requeue after at most `afterMs`. */
export function withRequeue(plan: Plan, afterMs: number): Plan {
  return { ...plan, requeueAfterMs: Math.min(afterMs, plan.requeueAfterMs ?? afterMs) };
}

export interface PlanSettings {
  /** The operator's own service account, as `namespace/name`. Jobs must not use it. */
  serviceAccount?: string | undefined;
  jobDefaults?: JobDefaults | undefined;
  gangs?: readonly GangIntegration[];
  /** Undefined on a local cluster, which ignores queues. */
  kueue?: KueueCaches | undefined;
  /** Default worker image. */
  workerImage: string;
  /** Default image for GPU workers. Falls back to `workerImage`. */
  gpuWorkerImage?: string | undefined;
  /** True on a local cluster, whose kubelet provides a shared persistent directory in place of a checkpoint volume. */
  hasSharedVolume?: boolean | undefined;
}
