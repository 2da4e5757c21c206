import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { statusPath, statusTokenVariable } from '@hayate/crds/credentials.ts';
import { apiVersion, resource, type TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { labels, telemetryPort } from '@hayate/crds/worker-config.ts';
import { isOfStartup, type WorkerReport } from '@hayate/crds/worker-report.ts';
import { hostnameLabel, type Pod } from '@hayate/operator/kube/core.ts';
import { controllerOf, type KubeObject } from '@hayate/operator/kube/object.ts';
import { attemptOf, indexOf } from '@hayate/operator/trainingjob/worker-pod.ts';
import { client, kubectl } from '../kubernetes.ts';
import { configMapName, type Site } from './site.ts';

export interface JobOptions {
  /** Each worker takes a node's device. Without a pool, all run on the first node. */
  pool?: string;
  device?: 'example.com/device' | 'example.com/other-device';
  replicas: number;
  minReplicas?: number;
  module: 'small.ts' | 'experts.ts';
  steps: number;
  /** The workers cannot start until a ConfigMap of this name exists. */
  mountedConfigMap?: string;
  parameters: object;
  /** More fields of the job's spec, of its pods' spec and of their worker container. */
  spec?: object;
  podSpec?: object;
  container?: object;
}

/** The time from a fault to the next step. */
export interface Recovery {
  seconds: number;
  /** Of that, the time since the attempt's last pod got its node. */
  startSeconds: number;
}

const pollMs = 500;
/** Longer than any recovery on a busy machine. */
const timeoutMs = 480_000;

function manifestOf(name: string, options: JobOptions, { bucketUrl, secretName }: Site) {
  const { pool, device = 'example.com/device', replicas, minReplicas, module, steps, parameters } = options;
  const volumes = options.mountedConfigMap ? [{ name: 'extra', configMap: { name: options.mountedConfigMap } }] : [];
  const worker = {
    name: 'worker',
    volumeMounts: volumes.map((volume) => ({ name: volume.name, mountPath: `/${volume.name}` })),
    envFrom: [{ secretRef: { name: secretName } }],
    env: [
      // XLA's rounding depends on its number of threads.
      { name: 'PJRT_NPROC', value: '1' },
      // Dozens of workers share the machine's memory and cores.
      { name: 'XLA_FLAGS', value: '--xla_backend_optimization_level=0' },
      { name: 'MALLOC_ARENA_MAX', value: '1' },
    ],
    ...(pool && { resources: { limits: { [device]: 1 } } }),
    ...options.container,
  };
  const nodeSelector = pool ? { pool } : { [hostnameLabel]: 'node' };
  const template = { spec: { nodeSelector, containers: [worker], volumes, ...options.podSpec } };
  const spec = {
    workers: { replicas, minReplicas, template },
    // Up to four workers divide the batch.
    training: { program: { configMap: { name: configMapName }, module }, parameters, globalBatchSize: 12, steps },
    checkpoint: { directory: `${bucketUrl}/jobs`, everySteps: 10 },
    ...options.spec,
  };
  return { apiVersion, kind: resource.kind, metadata: { name, namespace: 'default' }, spec };
}

/** A job in the default namespace, and all that it has said and done. Its steps come from rank 0 itself. */
export class WatchedJob implements AsyncDisposable {
  readonly name: string;
  /** The statuses, events and faults, each with its time, for the report of a failed test. */
  readonly history: string[] = [];
  /** The reason and message of every condition and event so far. */
  readonly messages = new Set<string>();
  /** What the job has waited for, and each status in which it neither trained nor said so. */
  readonly waits = new Set<string>();
  /** The nodes that any pod of the job has had. */
  readonly usedNodes = new Set<string>();
  /** The job's pods that were neither workers nor standby pods, or that repelled other pods. */
  readonly intrusivePods = new Set<string>();
  /** The last step that rank 0 has reported. */
  step = 0;
  /** The total time for which the job has waited for the end of a backoff. */
  backoffSeconds = 0;
  /** Whether a node has begun to pull the image. */
  isPulling = false;
  readonly #site: Site;
  readonly #createdMs = performance.now();
  /** When each attempt was first seen to have finished a step. */
  readonly #firstStepMs = new Map<number, number>();
  /** When the last pod that each attempt created was bound. */
  readonly #boundMs = new Map<number, number>();
  readonly #boundPods = new Set<string>();
  /** A deleted job of the same name may have left pods. */
  #uid: string | undefined;
  #hasCheckpoint = false;
  #isClosed = false;

  private constructor(site: Site, name: string) {
    this.#site = site;
    this.name = name;
  }

  static async submit(site: Site, name: string, options: JobOptions): Promise<WatchedJob> {
    const job = new WatchedJob(site, name);
    job.#watch();
    job.#uid = (await client.create<KubeObject>(resource, manifestOf(name, options, site))).metadata.uid;
    void job.#pollSteps();
    return job;
  }

  get status(): TrainingJobStatus {
    return this.#site.jobs.store.get(`default/${this.name}`)?.status ?? {};
  }

  get pods(): Pod[] {
    return this.#site.pods.store.list().filter((pod) => this.#isWorker(pod));
  }

  /** The newest pod of a worker. */
  worker(index: number): Pod | undefined {
    const pods = this.pods.filter((pod) => indexOf(pod) === index);
    return pods.sort((first, second) => attemptOf(first) - attemptOf(second)).at(-1);
  }

  nodeOf(index: number): string {
    return this.worker(index)?.spec.nodeName ?? assert.fail(`worker ${index} of ${this.name} has no node`);
  }

  note(text: string): void {
    this.history.push(`${((performance.now() - this.#createdMs) / 1000).toFixed(0).padStart(5)} s  ${text}`);
  }

  /** @throws if the job fails first, or after `limitMs` */
  async until(what: string, holds: () => boolean, limitMs = timeoutMs): Promise<void> {
    for (const endMs = performance.now() + limitMs; !holds(); await sleep(pollMs)) {
      assert.notEqual(this.status.phase, 'Failed', `${this.name} failed before ${what}`);
      assert.ok(performance.now() < endMs, `${this.name} timed out waiting for ${what}`);
    }
  }

  /** The first checkpoint can precede the readiness probes, and a failure until then restarts all workers. */
  untilCheckpoint(): Promise<void> {
    return this.until('a checkpoint', () => this.status.phase === 'Running' && this.#hasCheckpoint);
  }

  /** Waits for the first step of an attempt after `attempt`, and returns the time to it from `sinceMs`. */
  async recoverySince(sinceMs: number, attempt: number): Promise<Recovery> {
    const next = () => [...this.#firstStepMs].find(([later]) => later > attempt);
    await this.until('the next step', () => next() !== undefined);
    const [, stepMs] = next()!;
    const boundMs = Math.max(sinceMs, ...[...this.#boundMs.values()].filter((ms) => ms < stepMs));
    return { seconds: (stepMs - sinceMs) / 1000, startSeconds: (stepMs - boundMs) / 1000 };
  }

  async untilSucceeded(limitMs?: number): Promise<TrainingJobStatus> {
    await this.until('its end', () => this.status.phase === 'Succeeded', limitMs);
    return this.status;
  }

  said(pattern: RegExp): string[] {
    return [...this.messages].filter((message) => pattern.test(message));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    await kubectl('delete', 'trainingjob', this.name, '--wait=false', '--ignore-not-found');
  }

  #isWorker(pod: Pod): boolean {
    const { metadata } = pod;
    return (
      metadata.name.startsWith(`${this.name}-w`) &&
      metadata.labels?.[labels.job] === this.name &&
      controllerOf(pod)?.uid === this.#uid
    );
  }

  #watch(): void {
    const say = (message: string) => {
      if (!this.messages.has(message)) this.note(message);
      this.messages.add(message);
    };
    let summary = '';
    let backoffSinceMs: number | undefined;
    this.#site.jobs.onChange(({ object: { metadata, status = {} } }) => {
      if (metadata.name !== this.name || this.#isClosed) return;
      const current = `${status.phase} ${status.workers?.summary}, attempt ${status.attempt}`;
      if (current !== summary && status.phase) this.note(`${current}, step ${status.progress?.step ?? 0}`);
      summary = current;
      const { phase, waiting } = status;
      const nowMs = performance.now();
      this.backoffSeconds += (nowMs - (backoffSinceMs ?? nowMs)) / 1000;
      backoffSinceMs = waiting?.for === 'NextAttempt' ? nowMs : undefined;
      const isActive = phase !== undefined && !['Running', 'Succeeded', 'Failed'].includes(phase);
      if (isActive && !metadata.deletionTimestamp) this.waits.add(waiting?.for ?? 'unnamed');
      if (waiting) say(`waiting for ${waiting.for}: ${waiting.message}`);
      for (const { reason, message } of status.conditions ?? []) say(`${reason}: ${message}`);
    });
    this.#site.events.onChange(({ object: { involvedObject, reason, message } }) => {
      this.isPulling ||= reason === 'Pulling' && involvedObject.name.startsWith(`${this.name}-w`);
      if (involvedObject.name === this.name && involvedObject.kind === resource.kind)
        say(`event ${reason}: ${message}`);
    });
    this.#site.pods.onChange(({ object: pod }) => {
      const { metadata, spec } = pod;
      if (controllerOf(pod)?.uid !== this.#uid || this.#uid === undefined) return;
      if (spec.nodeName !== undefined) this.usedNodes.add(spec.nodeName);
      if (!/-[ws]\d+-a\d+$/.test(metadata.name) || spec.affinity?.podAntiAffinity)
        this.intrusivePods.add(metadata.name);
      if (!this.#isWorker(pod) || spec.nodeName === undefined || this.#boundPods.has(metadata.uid!)) return;
      this.#boundPods.add(metadata.uid!);
      this.#boundMs.set(attemptOf(pod), performance.now());
      this.note(`pod ${metadata.name} is on ${spec.nodeName}`);
    });
  }

  async #pollSteps(): Promise<void> {
    for (; !this.#isClosed; await sleep(pollMs)) {
      const report = await reportOf(this.worker(0));
      if (report?.stepSeconds === undefined || isOfStartup(report)) continue;
      this.step = report.step;
      this.#hasCheckpoint ||= report.checkpoint !== undefined;
      const { attempt } = report.job;
      if (this.#firstStepMs.has(attempt)) continue;
      this.#firstStepMs.set(attempt, performance.now());
      this.note(`attempt ${attempt} has finished step ${report.step}`);
    }
  }
}

async function reportOf(pod: Pod | undefined): Promise<WorkerReport | undefined> {
  if (pod?.status?.phase !== 'Running') return undefined;
  const token = pod.spec.containers[0]?.env?.find(({ name }) => name === statusTokenVariable)?.value;
  try {
    const response = await fetch(`http://${pod.status.podIP}:${telemetryPort}${statusPath(token)}`, {
      signal: AbortSignal.timeout(3000),
    });
    return (await response.json()) as WorkerReport;
  } catch {
    // The pod starts, has ended, or is cut off.
    return undefined;
  }
}
