import type { Node } from '../../kube/core.ts';
import { ApiError } from '../../kube/errors.ts';
import { Store } from '../../kube/store.ts';
import { SimulatedCluster, specOf } from './simulated-cluster.ts';

const gpu = 'nvidia.com/gpu';
const noGpu = { reason: 'Unschedulable', message: `0/4 nodes are available: 4 Insufficient ${gpu}.` } as const;

/** A job that differs from the usual one, which has one GPU per worker, in the pool `main` and the namespace `n`. */
export interface Tenant {
  replicas: number;
  pool?: 'main' | 'other';
  gpusPerWorker?: number;
  namespace?: string;
  isOldest?: boolean;
}

interface Limits {
  /** Nodes in the pool `main`, with one GPU each. The pool `other` has two. */
  gpus: number;
  /** GPUs per namespace. */
  quota: number;
  /** Whether the operator may list nodes. */
  hidesNodes?: boolean;
}

/**
 * Jobs that share nodes and a quota. Pods are admitted and scheduled round-robin, which is the worst case for
 * deadlocks. `jobs` is ordered from oldest to youngest.
 */
export class SharedCluster {
  readonly jobs: SimulatedCluster[];
  readonly limits: Limits;
  readonly #tenants: Required<Tenant>[];
  readonly #nodes = new Store<Node>();
  readonly #cordoned = new Set<string>();

  constructor(tenants: readonly (number | Tenant)[], limits: Limits) {
    this.limits = limits;
    const usual = { pool: 'main', gpusPerWorker: 1, namespace: 'n', isOldest: false } as const;
    this.#tenants = tenants.map((each) => ({ ...usual, ...(typeof each === 'number' ? { replicas: each } : each) }));
    this.jobs = this.#tenants.map((tenant, index) => this.#createJob(tenant, index));
    const rounds = Math.max(...this.#tenants.map(({ replicas }) => replicas)) + 3;
    for (let round = 0; round < rounds; round++) for (const job of this.jobs) job.reconcileOnce(1);
  }

  /** Simulates `seconds`. In each second, the operator crashes after `writes` writes per job. */
  advance(seconds: number, writes?: number): void {
    for (let second = 0; second < seconds; second++) {
      this.#schedule();
      for (const [index, cluster] of this.jobs.entries()) {
        cluster.reconcileOnce(writes);
        cluster.nowMs += 1000;
        const job = cluster.job!;
        for (const [at, other] of this.jobs.entries()) {
          const namespace = this.#tenants[at]!.namespace === this.#tenants[index]!.namespace ? 'n' : 'elsewhere';
          const metadata = { ...job.metadata, namespace, name: job.metadata.uid! };
          if (other !== cluster) other.jobs.put({ ...job, metadata });
        }
      }
    }
  }

  /** Cordons the node of a scheduled pod, and evicts the pod. */
  drain(job: SimulatedCluster, pod: string): void {
    this.#cordoned.add(job.pod(pod).spec.nodeName!);
    job.remove(pod);
  }

  #createJob({ replicas, pool, gpusPerWorker, namespace, isOldest }: Required<Tenant>, index: number) {
    const training = { program: { builtin: 'mnist' }, globalBatchSize: replicas * gpusPerWorker, steps: 3 };
    const template = { spec: { nodeSelector: { pool } } };
    const workers = { replicas, processesPerWorker: gpusPerWorker, resourceName: gpu, template };
    const cluster = new SimulatedCluster(specOf({ workers, training, cleanup: { pods: 'All' } }));
    const creationTimestamp = new Date(cluster.nowMs - (isOldest ? 200 : 100 - index) * 1000).toISOString();
    const job = cluster.job!;
    cluster.jobs.put({ ...job, metadata: { ...job.metadata, uid: `job-of-${index}`, creationTimestamp } });
    cluster.nodes = { availability: this.limits.hidesNodes ? 'forbidden' : 'served', store: this.#nodes };
    cluster.neighbors = () => this.jobs.filter((other) => other !== cluster);
    cluster.admitPod = () => {
      const { quota } = this.limits;
      const charged = this.#pods().filter(({ tenant }) => tenant.namespace === namespace);
      const used = charged.reduce((sum, { tenant }) => sum + tenant.gpusPerWorker, 0);
      const amounts = `requested: requests.${gpu}=${gpusPerWorker}, used: requests.${gpu}=${used}, limited: requests.${gpu}=${quota}`;
      return used + gpusPerWorker <= quota
        ? undefined
        : new ApiError(403, 'Forbidden', `exceeded quota: gpus, ${amounts}`);
    };
    return cluster;
  }

  #pods() {
    return this.jobs.flatMap((job, at) =>
      job.pods.list().map((pod, index) => ({ job, tenant: this.#tenants[at]!, pod, index })),
    );
  }

  #schedule(): void {
    for (const [pool, count] of Object.entries({ main: this.limits.gpus, other: 2 })) {
      for (let index = 0; index < count; index++) {
        const name = `${pool}-${index}`;
        const unschedulable = this.#cordoned.has(name);
        const metadata = { name, labels: { pool }, resourceVersion: String(unschedulable) };
        this.#nodes.put({ metadata, spec: { unschedulable }, status: { allocatable: { [gpu]: '1', pods: '9' } } });
      }
    }
    // The kubelet confirms a deletion within a second.
    for (const { job, pod } of this.#pods()) if (pod.metadata.deletionTimestamp) job.remove(pod.metadata.name);
    const pods = this.#pods().sort((a, b) => a.index - b.index);
    const taken = new Set([...this.#cordoned, ...pods.map(({ pod }) => pod.spec.nodeName)]);
    for (const { job, tenant, pod } of pods.filter((each) => each.pod.spec.nodeName === undefined)) {
      const fits = ({ metadata }: Node) => !taken.has(metadata.name) && metadata.labels?.['pool'] === tenant.pool;
      const nodeName = tenant.gpusPerWorker === 1 ? this.#nodes.list().find(fits)?.metadata.name : undefined;
      if (nodeName !== undefined) pod.spec.nodeName = nodeName;
      taken.add(nodeName);
      job.schedule(pod.metadata.name, nodeName === undefined ? noGpu : undefined);
    }
    for (const job of this.jobs) {
      const scheduled = job.pods.list().filter(({ spec }) => spec.nodeName !== undefined);
      if (scheduled.length !== job.status.workers?.desired || job.status.restarts?.nextTime) continue;
      for (const { metadata, status } of scheduled) if (status?.phase === 'Pending') job.run(metadata.name);
    }
  }
}
