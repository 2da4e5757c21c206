/** What the scenarios of busy-queue-suite.ts share. */
import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { resource } from '@hayate/crds/trainingjob.ts';
import { kueueResources, type Workload } from '@hayate/operator/kube/kueue.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { indexOf } from '@hayate/operator/trainingjob/worker-pod.ts';
import { apply, client, kubectl, reflectorOf, run } from '../kubernetes.ts';
import { files, gpuJob, until } from './control-plane.ts';
import { jobs, nodes } from './fixture.ts';
import { apiVersion } from './kueue.ts';

export const gpu = 'nvidia.com/gpu';
export const queueLabel = 'kueue.x-k8s.io/queue-name';
export const workloads = reflectorOf<Workload>(kueueResources.workloads);
/** Keys of the jobs that have ever had quota. */
export const admitted = new Set<string>();
/** Keys of the jobs whose Workload has ever been on hold or inactive. */
export const leftQueue = new Set<string>();

export const setStatus = (object: string, status: object) =>
  kubectl('patch', object, '--subresource=status', '--type=merge', `--patch=${JSON.stringify({ status })}`);

interface QueueOptions {
  nodes: number;
  quota: number;
  hasTopology?: boolean;
  spec?: object;
}

/** A namespace, a queue and nodes of 8 GPUs, all with the same name. */
export class Tenant {
  readonly name: string;

  constructor(name: string) {
    this.name = name;
  }

  async create({ nodes: count, quota, hasTopology, spec }: QueueOptions): Promise<void> {
    const { name } = this;
    const flavor = { nodeLabels: { pool: name }, ...(hasTopology && { topologyName: 'hosts' }) };
    const flavors = [{ name, resources: [{ name: gpu, nominalQuota: quota }] }];
    const queue = {
      namespaceSelector: {},
      queueingStrategy: 'StrictFIFO',
      preemption: { withinClusterQueue: 'LowerPriority' },
      resourceGroups: [{ coveredResources: [gpu], flavors }],
      ...spec,
    };
    await apply(
      { apiVersion: 'v1', kind: 'Namespace', metadata: { name } },
      ...Array.from({ length: count }, (_, index) => nodes.manifest(`fake-${name}-${index}`, { pool: name })),
      { apiVersion, kind: 'ResourceFlavor', metadata: { name }, spec: flavor },
      { apiVersion, kind: 'ClusterQueue', metadata: { name }, spec: queue },
      { apiVersion, kind: 'LocalQueue', metadata: { name, namespace: name }, spec: { clusterQueue: name } },
    );
  }

  manifest(job: string, gpusPerWorker = 8, spec: object = {}, labels = {}) {
    const workers = { replicas: 2, processesPerWorker: gpusPerWorker, resourceName: gpu };
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 48, steps: 1_000_000 };
    const metadata = { name: job, namespace: this.name, labels: { [queueLabel]: this.name, ...labels } };
    const failurePolicy = { backoff: { initialSeconds: 0.1, maxSeconds: 0.2 } };
    return { ...gpuJob(job, 2, { workers, training, failurePolicy, ...spec }), metadata };
  }

  submit = (...args: Parameters<Tenant['manifest']>) => client.create(resource, this.manifest(...args));
  edit = (job: string, patch: object) => client.mergePatch(resource, this.name, job, patch);
  status = (job = 'old') => jobs.store.get(`${this.name}/${job}`)?.status ?? {};
  message = (type: 'Admitted' | 'Running', job = 'old') => conditionOf(this.status(job), type)?.message ?? '';
  pods = (job = 'old') =>
    nodes.pods.store.list().filter(({ metadata }) => metadata.namespace === this.name && metadata.name.startsWith(job));
  worker = (index: number) => this.pods().findLast((pod) => indexOf(pod) === index)!;
  workload = (job = 'old') =>
    workloads.store.list().find(({ metadata }) => metadata.namespace === this.name && metadata.name.includes(job));
  until = (what: string, holds: () => boolean | Promise<boolean>) => until(`${what} in ${this.name}`, holds, 300);
  untilRunning = (job: string, after = 0) =>
    this.until(`${job} to run`, () => this.status(job).phase === 'Running' && this.status(job).attempt! > after);

  /** Lets the job `old` run, and the job `young` of the same size wait behind it. */
  async fill(gpusPerWorker = 8, spec: object = {}): Promise<void> {
    await this.submit('old', gpusPerWorker, spec);
    await this.untilRunning('old');
    // Kueue orders by creation time, which has a resolution of one second.
    await setTimeout(1000);
    await this.submit('young', gpusPerWorker);
    await this.until('young to wait', () => /insufficient|topology/.test(this.message('Admitted', 'young')));
  }

  /** Activates or deactivates a job's Workload. Kueue does not consider an inactive Workload. */
  async setActive(job: string, active: boolean): Promise<void> {
    const { name } = this.workload(job)!.metadata;
    await client.mergePatch(kueueResources.workloads, this.name, name, { spec: { active } });
  }

  /** Fails worker 1 of `old`, and waits until the job runs again. Returns the node of that worker. */
  async failWorker(exitCode: number): Promise<string> {
    const [pod, { attempt }] = [this.worker(1), this.status()];
    await nodes.terminate(pod, exitCode);
    await this.untilRunning('old', attempt);
    await this.until('the removal of old pods', () => this.pods().length === 2);
    return pod.spec.nodeName!;
  }

  /** Returns once all pods are deleted. The pod of rank 0 runs until {@link finishExport}. */
  async preemptDuringExport(): Promise<void> {
    nodes.stopped.add(this.worker(0).spec.nodeName!);
    await nodes.terminate(this.worker(1), 0);
    await this.submit('urgent', 8, {}, { 'kueue.x-k8s.io/priority-class': 'urgent' });
    await this.until('the deletion', () =>
      this.pods().every(({ metadata }) => metadata.deletionTimestamp !== undefined),
    );
  }

  async finishExport(): Promise<void> {
    nodes.stopped.delete(this.worker(0).spec.nodeName!);
    await nodes.terminate(this.worker(0), 0);
  }

  /** Installs or upgrades a chart with the job `old`, and waits for it to be healthy. */
  helmUpgrade(timeout: string) {
    const chart = path.join(files, `chart-${this.name}`);
    mkdirSync(path.join(chart, 'templates'), { recursive: true });
    writeFileSync(path.join(chart, 'Chart.yaml'), 'apiVersion: v2\nname: job\nversion: 1.0.0\n');
    writeFileSync(path.join(chart, 'templates/job.yaml'), JSON.stringify(this.manifest('old')));
    return run('helm', [
      'upgrade',
      '--install',
      'job',
      chart,
      '--namespace',
      this.name,
      '--wait',
      '--timeout',
      timeout,
    ]);
  }

  assertKeptPlace(): void {
    assert.ok(!admitted.has(`${this.name}/young`), 'the younger job was admitted');
  }

  assertAvoids(node: string): void {
    assert.ok(this.pods().every(({ spec }) => spec.nodeName !== node));
  }
}

/** `prepare` runs undisturbed. The function that it returns runs while the operator and Kueue are restarted. */
export type Scenario = (tenant: Tenant) => Promise<() => Promise<void>>;
