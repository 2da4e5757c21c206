import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Neighbours } from '@hayate/crds/worker-config.ts';
import type { Pod, Service } from '../kube/core.ts';
import type { EventContent } from '../kube/events.ts';
import type { Job } from './desired/labels.ts';
import type { DeletePod } from './removal.ts';

/** One API call. */
export type Action =
  | { kind: 'createService'; service: Service }
  | { kind: 'patchService'; name: string; patch: object }
  | { kind: 'createPod'; pod: Pod }
  | DeletePod
  | { kind: 'deleteJob'; name: string; uid: string };

/** Where rank 0 of the running attempt reports its progress. */
export interface ReportSource {
  uid: string;
  attempt: number;
  address: string;
  port: number;
}

/** What to do. A decision is written to the status first, and the next reconcile acts on it. */
export interface Plan {
  actions: Action[];
  status: TrainingJobStatus;
  events: EventContent[];
  requeueAfterMs?: number;
  reportSource?: ReportSource;
}

export interface PlanSettings {
  /** Image of workers whose template names none. */
  workerImage: string;
  /** The same for workers that compute on a GPU; omitted = `workerImage`. */
  gpuWorkerImage?: string | undefined;
  /** The other jobs of a job's namespace, for its rank 0. Without them rank 0 deletes no checkpoints of deleted jobs. */
  neighbours?: (job: Job) => Neighbours | undefined;
  /** True on one machine, where the kubelet gives all workers a directory that outlasts their pods: they need no volume for checkpoints. */
  hasSharedVolume?: boolean | undefined;
}
