import { ApiError } from '../../kube/errors.ts';
import { scheduledMs } from '../startup.ts';
import { SimulatedCluster, specOf } from './simulated-cluster.ts';

const noGpu = { reason: 'Unschedulable', message: '0/4 nodes are available: 4 Insufficient nvidia.com/gpu.' } as const;

/**
 * Jobs with one GPU per worker that share nodes and a quota. Pods are admitted and scheduled round-robin, which is the
 * worst case for deadlocks. `jobs` is ordered from oldest to youngest.
 */
export class SharedCluster {
  readonly jobs: SimulatedCluster[];
  readonly limits: { gpus: number; quota: number };

  constructor(sizes: readonly number[], limits: { gpus: number; quota: number }) {
    this.limits = limits;
    this.jobs = sizes.map((replicas, index) => {
      const training = { program: { builtin: 'mnist' }, globalBatchSize: replicas, steps: 3 };
      const cluster = new SimulatedCluster(specOf({ workers: { replicas }, training, cleanup: { pods: 'All' } }));
      const creationTimestamp = new Date(cluster.nowMs - (sizes.length - index) * 1000).toISOString();
      const job = cluster.job!;
      cluster.jobs.put({ ...job, metadata: { ...job.metadata, uid: `job-of-${index}`, creationTimestamp } });
      cluster.admitPod = () =>
        this.#pods().length < limits.quota ? undefined : new ApiError(403, 'Forbidden', 'exceeded quota: gpus');
      return cluster;
    });
    for (let round = 0; round < Math.max(...sizes) + 3; round++) for (const job of this.jobs) job.reconcileOnce(1);
  }

  /** Simulates `seconds`. In each second, the operator crashes after `writes` writes per job. */
  advance(seconds: number, writes?: number): void {
    for (let second = 0; second < seconds; second++) {
      this.#schedule();
      for (const cluster of this.jobs) {
        cluster.reconcileOnce(writes);
        cluster.nowMs += 1000;
        const job = cluster.job!;
        const copy = { ...job, metadata: { ...job.metadata, name: job.metadata.uid! } };
        for (const other of this.jobs) if (other !== cluster) other.jobs.put(copy);
      }
    }
  }

  #pods() {
    return this.jobs.flatMap((job) => job.pods.list().map((pod, index) => ({ job, pod, index })));
  }

  #schedule(): void {
    const pods = this.#pods().sort((a, b) => a.index - b.index);
    const pending = pods.filter(({ pod }) => scheduledMs(pod) === undefined);
    let free = this.limits.gpus - (pods.length - pending.length);
    for (const { job, pod } of pending) job.schedule(pod.metadata.name, free-- > 0 ? undefined : noGpu);
    for (const job of this.jobs) {
      const starting = job.pods.list().filter((pod) => scheduledMs(pod) && pod.status?.phase === 'Pending');
      if (starting.length !== job.status.workers?.desired || job.status.restarts?.nextTime) continue;
      for (const name of job.podNames) job.run(name);
    }
  }
}
