import assert from 'node:assert/strict';
import type { JobDefaults } from '@hayate/crds/job-defaults.ts';
import { apiVersion, resource, type TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import { hasEnded, type NetworkPolicy, type Pod, type Service, type Terminated } from '../../kube/core.ts';
import type { ApiError } from '../../kube/errors.ts';
import { mergeDiff } from '../../kube/merge-diff.ts';
import { controllerOf } from '../../kube/object.ts';
import { Store } from '../../kube/store.ts';
import { isFinished, isTrue } from '../conditions.ts';
import type { Action, Plan } from '../decision.ts';
import { Delays } from '../delays.ts';
import type { Poll, PollAnswer } from '../failure/poll-answers.ts';
import type { GangIntegration } from '../gang/scheduler.ts';
import { shortageIndex } from '../gang/waiting-jobs.ts';
import { type Caches, type Observed, observe, type StoredJob } from '../observe.ts';
import { planJob, planOutcome } from '../plan.ts';
import type { SimulatedKueue } from './simulated-kueue.ts';

const settings = { workerImage: 'w:1', gpuWorkerImage: 'w-gpu:1', serviceAccount: 'n/hayate-operator' };

/** A minimal spec. `overrides` replace entire sections. */
export function specOf(overrides: object = {}): object {
  return {
    workers: { replicas: 2 },
    training: { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: 3 },
    checkpoint: { volumeClaimName: 'checkpoints' },
    ...overrides,
  };
}

/** The template of a job that is allowed to lose its checkpoints and its model with the pod of rank 0. */
export const discardingTemplate = { spec: { volumes: [{ name: 'worker-volume', emptyDir: {} }] } };

/**
 * Fake cluster for planner tests. It holds one job with its pods and service, applies plans one write at a time, and
 * lets the test act as the kubelet. Time advances only when the test changes it.
 */
export class SimulatedCluster {
  nowMs = Date.parse('2026-01-01T00:00:00Z');
  /** Total amount by which the wall clock was set back. */
  setBackMs = 0;
  report: WorkerReport | undefined;
  poll: Poll | undefined;
  /** Log of writes: action kinds with object names, and `status`. */
  readonly writes: string[] = [];
  readonly events: string[] = [];
  readonly jobs = new Store<StoredJob>(shortageIndex);
  readonly pods = new Store<Pod>((pod) => `n/${controllerOf(pod)?.name}`);
  readonly services = new Store<Service>();
  readonly networkPolicies = new Store<NetworkPolicy>();
  readonly podGroups = new Store();
  /** Admission control: returns the error with which the next pod is rejected. */
  admitPod: (pod: Pod) => ApiError | undefined = () => undefined;
  gangs: GangIntegration[] = [];
  jobDefaults: JobDefaults | undefined;
  kueue: SimulatedKueue | undefined;
  nodes: Caches['nodes'];
  volumes: Caches['volumes'];
  /** What the last reconcile has asked of the controller. */
  requested: Pick<Plan, 'reportSource' | 'requeueAfterMs'> = {};
  /** The success of rank 0 that the operator has seen in a watch event. */
  success: { uid: string; attempt: number } | undefined;
  /** The other jobs of the cluster, whose pods the operator sees too. */
  neighbors: () => readonly SimulatedCluster[] = () => [];
  readonly #delays = new Delays({ nowMs: () => this.nowMs, monotonicMs: () => this.nowMs + this.setBackMs });
  readonly #key: string;
  #version = 0;

  constructor(spec: object = specOf(), name = 'vgg') {
    this.#key = `n/${name}`;
    const metadata = { name, namespace: 'n', uid: 'job-1', generation: 1, resourceVersion: this.#next() };
    this.jobs.put({ apiVersion, kind: resource.kind, metadata, spec });
  }

  get job(): StoredJob | undefined {
    return this.jobs.get(this.#key);
  }

  get status(): TrainingJobStatus {
    return this.job?.status ?? {};
  }

  /** Sorted names of the worker and standby pods. */
  get podNames(): string[] {
    return this.pods
      .indexed(this.#key)
      .map((pod) => pod.metadata.name)
      .sort();
  }

  condition(type: string): string | undefined {
    const found = this.status.conditions?.find((condition) => condition.type === type);
    return found && `${found.status} ${found.reason}`;
  }

  observe(): Observed | undefined {
    const heard = { report: this.report, poll: this.poll, success: this.success };
    const observed = observe(this.#key, this, heard, this.nowMs, this.#delays.of(this.#key));
    if (observed === undefined) return undefined;
    const podsOf = (other: StoredJob) => {
      const neighbor = this.neighbors().find(({ job }) => job?.metadata.uid === other.metadata.uid);
      return neighbor?.pods.list() ?? observed.podsOf(other);
    };
    return { ...observed, podsOf };
  }

  plan(): Plan | undefined {
    const observed = this.observe();
    return observed && planJob(observed, this.#settings());
  }

  /** Runs one reconcile that crashes after `writes` writes. Returns the number of planned writes. */
  reconcileOnce(writes = Number.POSITIVE_INFINITY): number {
    const observed = this.observe();
    if (observed === undefined) return 0;
    const plan = planJob(observed, this.#settings());
    if (plan.credentialsRequest !== undefined) {
      const { attempt, reusable } = plan.credentialsRequest;
      const issued = { secretName: `vgg-tls-${attempt}`, certificateSha256: 'digest', statusToken: 'token' };
      plan.status.credentials = reusable ?? issued;
    }
    let left = writes;
    let rejection: ApiError | undefined;
    for (const action of plan.actions) {
      if (left-- <= 0) return plan.actions.length;
      if (action.kind === 'createPod') rejection ??= this.admitPod(action.pod);
      if (action.kind !== 'createPod' || rejection === undefined) this.#perform(action);
    }
    const outcome = planOutcome(observed, plan, rejection);
    const { status, events } = outcome;
    // Every test of the planner checks that no job waits without saying for what.
    const isWaiting = !isTrue(status, 'Running') && !isFinished(status) && !observed.deleting;
    if (isWaiting && !status.waiting?.message) assert.fail(`a wait without a name: ${JSON.stringify(status)}`);
    this.requested = { ...outcome, ...(plan.reportSource && { reportSource: plan.reportSource }) };
    const patch = mergeDiff(observed.written, status);
    // The real controller repeats a refused request only after a backoff.
    if (patch === undefined) return rejection === undefined ? plan.actions.length : 0;
    if (left > 0 && this.job !== undefined) {
      this.writes.push('status');
      this.jobs.put({ ...this.job, metadata: this.#withNewVersion(this.job.metadata), status });
      this.events.push(...events.map((event) => event.reason));
    }
    return plan.actions.length + 1;
  }

  /** Reconciles until there is nothing to write. Throws if the planner does not converge. */
  reconcile(limit = 20): void {
    for (let i = 0; i < limit; i++) if (this.reconcileOnce() === 0) return;
    throw new Error(`no convergence after ${limit} reconciles; last writes: ${this.writes.slice(-8).join(', ')}`);
  }

  /** Sets what the workers have told the operator in the current attempt. Rank 0 is first. */
  testify(...pollAnswers: PollAnswer[]): void {
    const { attempt = 0 } = this.status;
    this.poll = { uid: 'job-1', attempt, pollAnswers: pollAnswers.map((each) => ({ attempt, ...each })) };
  }

  /** Forgets what the operator keeps only in memory. */
  restartOperator(): void {
    this.#delays.forget(this.#key);
    this.success = undefined;
    this.poll = undefined;
  }

  setClockBack(ms: number): void {
    this.nowMs -= ms;
    this.setBackMs += ms;
  }

  edit(spec: object): void {
    const { metadata, ...job } = this.job!;
    const generation = (metadata.generation ?? 0) + 1;
    this.jobs.put({
      ...job,
      metadata: { ...this.#withNewVersion(metadata), generation },
      spec: { ...(job.spec as object), ...spec },
    });
  }

  /** Overwrites fields of the status, as an admin of the job's namespace can. */
  forgeStatus(fields: object): void {
    const job = this.job!;
    this.jobs.put({ ...job, metadata: this.#withNewVersion(job.metadata), status: { ...this.status, ...fields } });
  }

  pod(name: string): Pod {
    return this.pods.get(`n/${name}`)!;
  }

  change(name: string, status: NonNullable<Pod['status']>, metadata: Partial<Pod['metadata']> = {}): void {
    const pod = this.pod(name);
    this.pods.put({
      ...pod,
      metadata: { ...this.#withNewVersion(pod.metadata), ...metadata },
      status: { ...pod.status, ...status },
    });
  }

  run(name: string, ready = true): void {
    this.change(name, {
      phase: 'Running',
      podIP: '127.0.0.9',
      containerStatuses: [{ name: 'worker', ready, started: true, state: { running: {} } }],
    });
  }

  terminate(name: string, exitCode: number, terminated: Partial<Terminated> = {}): void {
    const finishedAt = new Date(this.nowMs).toISOString();
    this.change(name, {
      phase: exitCode === 0 ? 'Succeeded' : 'Failed',
      containerStatuses: [
        { name: 'worker', ready: false, state: { terminated: { exitCode, finishedAt, ...terminated } } },
      ],
    });
  }

  /** Marks a pod as scheduled, or as unschedulable with `problem`. */
  schedule(name: string, problem?: { reason: 'Unschedulable' | 'SchedulingGated'; message: string }): void {
    const lastTransitionTime = new Date(this.nowMs).toISOString();
    const status = problem === undefined ? 'True' : 'False';
    const conditions = [{ type: 'PodScheduled', status, lastTransitionTime, ...problem }];
    this.change(name, { phase: 'Pending', conditions });
  }

  /** Evicts a pod, as a drain or preemption does. Kueue uses a different condition `type`. */
  evict(name: string, reason: string, type = 'DisruptionTarget'): void {
    const conditions = [{ type, status: 'True', reason, message: 'somebody else needs the node' }];
    this.change(name, { conditions }, { deletionTimestamp: new Date(this.nowMs).toISOString() });
  }

  /** Sets a pod's deletionTimestamp. {@link SimulatedCluster.remove} completes the deletion. */
  requestDeletion(name: string): void {
    const pod = this.pod(name);
    const { deletionGracePeriodSeconds: _, ...metadata } = this.#withNewVersion(pod.metadata);
    this.pods.put({ ...pod, metadata: { ...metadata, deletionTimestamp: new Date(this.nowMs).toISOString() } });
  }

  remove(name: string): void {
    this.pods.remove(this.pod(name));
  }

  /** Like the API server, only marks running pods and pods with finalizers for deletion. */
  protected deletePod(name: string, graceSeconds?: number): void {
    const { metadata, status } = this.pod(name);
    if (metadata.finalizers?.length || (status?.phase === 'Running' && graceSeconds !== 0)) this.requestDeletion(name);
    else this.remove(name);
  }

  #settings() {
    return { ...settings, gangs: this.gangs, kueue: this.kueue, jobDefaults: this.jobDefaults };
  }

  #perform(action: Action): void {
    switch (action.kind) {
      case 'createService':
        this.services.put({ ...action.service, metadata: this.#withCreatedMetadata(action.service.metadata) });
        break;
      case 'createNetworkPolicy':
        this.networkPolicies.put({ ...action.policy, metadata: this.#withCreatedMetadata(action.policy.metadata) });
        break;
      case 'createPodGroup':
        this.podGroups.put(action.podGroup);
        break;
      case 'createWorkload':
        this.kueue!.workloads.store.put({
          ...action.workload,
          metadata: { ...action.workload.metadata, creationTimestamp: new Date(this.nowMs).toISOString() },
        });
        break;
      case 'patchWorkload':
        this.kueue!.write(action.patch, action.next);
        break;
      case 'deleteWorkload':
        this.kueue!.workloads.store.replace([]);
        break;
      case 'patchPod':
        this.#patchMetadata(action.name, action.patch);
        break;
      case 'patchNetworkPolicy':
      case 'patchService':
        break;
      case 'createPod':
        if (this.pods.get(`n/${action.pod.metadata.name}`) === undefined) {
          this.pods.put({ ...action.pod, metadata: this.#withCreatedMetadata(action.pod.metadata) });
        }
        break;
      case 'deletePod':
        if (action.patch) this.#patchMetadata(action.name, action.patch);
        this.deletePod(action.name, action.graceSeconds);
        break;
      case 'deleteJob':
        this.jobs.remove(this.job!);
        break;
      default:
        throw new Error(`unknown action ${JSON.stringify(action satisfies never)}`);
    }
    this.writes.push(describeAction(action));
  }

  #patchMetadata(name: string, patch: object): void {
    const { finalizers } = (patch as Pod).metadata;
    if (finalizers) this.change(name, {}, { finalizers });
    const pod = this.pod(name);
    if (pod.metadata.deletionTimestamp && hasEnded(pod) && !pod.metadata.finalizers?.length) this.remove(name);
  }

  #withCreatedMetadata<M extends object>(metadata: M): M {
    const creationTimestamp = new Date(this.nowMs).toISOString();
    return { ...metadata, uid: `uid-${this.#next()}`, resourceVersion: this.#next(), creationTimestamp };
  }

  #withNewVersion<M extends object>(metadata: M): M {
    return { ...metadata, resourceVersion: this.#next() };
  }

  #next(): string {
    this.#version += 1;
    return String(this.#version);
  }
}

function describeAction(action: Action): string {
  if (action.kind === 'createPod') return `createPod ${action.pod.metadata.name}`;
  return 'name' in action ? `${action.kind} ${action.name}` : action.kind;
}

/** Attempts that have non-terminated pods. */
export function liveAttempts(pods: readonly Pod[]): Set<string> {
  const alive = pods.filter((pod) => pod.status?.phase !== 'Failed' && pod.status?.phase !== 'Succeeded');
  return new Set(alive.map((pod) => pod.metadata.labels?.[labels.attempt] ?? ''));
}

/** A simulated cluster whose job is running its first attempt. */
export function runningCluster(overrides: object = {}): SimulatedCluster {
  const cluster = new SimulatedCluster(specOf(overrides));
  cluster.reconcile();
  for (const name of cluster.podNames) cluster.run(name);
  cluster.reconcile();
  return cluster;
}

/** Reconciles after a failure until the pods of the next attempt exist, skipping the backoff. */
export function completeRestart(cluster: SimulatedCluster): void {
  cluster.reconcile();
  for (const { metadata } of cluster.pods.list()) if (metadata.deletionTimestamp) cluster.remove(metadata.name);
  const { nextTime } = cluster.status.restarts ?? {};
  if (nextTime !== undefined) cluster.nowMs = Date.parse(nextTime);
  cluster.reconcile();
}
