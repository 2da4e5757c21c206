import assert from 'node:assert/strict';
import { hasEnded, hostnameLabel, type Node, type Pod } from '../../kube/core.ts';
import { hasQuota, isOnHold, trueCondition, type Workload, workloadCondition } from '../../kube/kueue.ts';
import { Store } from '../../kube/store.ts';
import { isFinished } from '../conditions.ts';
import { indexOf } from '../worker-pod.ts';
import { SimulatedCluster, specOf } from './simulated-cluster.ts';
import { SimulatedKueue } from './simulated-kueue.ts';

const gpu = 'nvidia.com/gpu';
const gpusPerNode = 2;
const tickSeconds = 10;
const podsReadyTimeoutMs = 200_000;

export interface QueueSettings {
  strategy: 'StrictFIFO' | 'BestEffortFIFO';
  hasTopology: boolean;
  nodes: number;
  quota: number;
}

export interface Arrival {
  replicas: number;
  isElastic?: boolean;
  gpusPerWorker: number;
  isUrgent: boolean;
  /** A slow start outlasts Kueue's timeout. */
  behavior: 'normal' | 'slowStart' | 'fillsDisk';
  trainingTicks: number;
}

/** A job, and what the simulation knows about it independently of the operator. */
class QueuedJob extends SimulatedCluster {
  override readonly kueue = new SimulatedKueue();
  readonly arrival: Arrival;
  /** The node of each pod in the current admission. Empty without a topology. */
  slots: string[] = [];
  /** True from an admission until Kueue or the user takes the quota. */
  isEntitled = false;
  /** Failures of workers that are no disruption. */
  ownFailures = 0;
  /** The attempt in which all workers exited with code 0. */
  completedIn: number | undefined;
  startedTicks = 0;
  trainedTicks = 0;
  unschedulableTicks = 0;
  /** The size for which the admission check has provisioned. Only an eviction discards it. */
  provisioned: number | undefined;

  constructor(arrival: Arrival) {
    const sizes = { replicas: arrival.replicas, ...(arrival.isElastic && { minReplicas: 1 }) };
    const workers = { ...sizes, processesPerWorker: arrival.gpusPerWorker, resourceName: gpu };
    const failurePolicy = { maxRestarts: 4, backoff: { maxSeconds: 20 } };
    const checkpoint = { volumeClaimName: 'checkpoints' };
    super(specOf({ workers, checkpoint, failurePolicy, limits: { startupSeconds: 60 }, cleanup: { pods: 'None' } }));
    this.arrival = arrival;
    this.label('gpus');
  }

  label(queue: string): void {
    const priority = this.arrival.isUrgent && { 'kueue.x-k8s.io/priority-class': 'high' };
    const labels = { 'kueue.x-k8s.io/queue-name': queue, ...priority };
    this.jobs.put({ ...this.job!, metadata: { ...this.job!.metadata, labels, resourceVersion: queue } });
  }

  get spec() {
    return this.job!.spec as { suspend?: boolean; workers: { replicas: number } };
  }

  get workload(): Workload | undefined {
    return this.kueue.workloads.store.list()[0];
  }

  get podSet() {
    return this.workload!.spec.podSets[0] as { count: number; minCount?: number; template: Pod };
  }

  /** As under a LimitRange whose default request is 0. */
  get gpusPerPod(): number {
    return Number(this.podSet.template.spec.containers[0]?.resources?.requests?.[gpu] ?? 0);
  }

  get bookedPods(): number {
    if (!this.workload || !hasQuota(this.workload) || this.has('Finished')) return 0;
    const { admission, reclaimablePods } = this.workload.status!;
    return Math.min(admission!.podSetAssignments[0]!.count!, this.podSet.count - (reclaimablePods?.[0]?.count ?? 0));
  }

  get bookedGpus(): number {
    return this.bookedPods && this.bookedPods * this.gpusPerPod;
  }

  /** The workers that have not ended. */
  get livePods(): Pod[] {
    return this.pods.list().filter((pod) => !hasEnded(pod));
  }

  has(condition: string): boolean {
    return this.workload !== undefined && trueCondition(this.workload, condition) !== undefined;
  }

  set(type: string, holds: boolean, reason: string, more: object = {}, message = reason): void {
    const others = (this.workload!.status?.conditions ?? []).filter((each) => each.type !== type);
    const lastTransitionTime = new Date(this.nowMs).toISOString();
    const condition = { type, status: holds ? 'True' : 'False', reason, message, lastTransitionTime };
    this.kueue.patch({ status: { ...more, conditions: [...others, condition] } });
  }
}

/**
 * Jobs in one ClusterQueue with an admission check, and models of Kueue v0.19, the scheduler and the kubelets. Kueue
 * acts after each write to a Workload, which is the worst case for a job that leaves a gap.
 */
export class BusyQueue {
  /** From oldest to youngest. */
  readonly jobs: QueuedJob[] = [];
  readonly nodes = new Store<Node>();
  /** Nodes on which every worker fails with a device fault. */
  readonly faulty = new Set<string>();
  /** Called before a job is admitted, with a function that tells whether another would fit instead. */
  onAdmission: (job: QueuedJob, fits: (other: QueuedJob) => boolean) => void = () => {};
  /** Whether Kueue is faster than the second of two consecutive writes. */
  winsRace: () => boolean = () => false;
  isKueueUp = true;
  readonly #settings: QueueSettings;
  #nowMs = Date.parse('2026-01-01T00:00:00Z');

  constructor(settings: QueueSettings) {
    this.#settings = settings;
    for (let index = 0; index < settings.nodes; index++) this.putNode(`node-${index}`);
  }

  putNode(name: string, gpus = gpusPerNode): void {
    const metadata = { name, labels: { [hostnameLabel]: name }, resourceVersion: String(gpus) };
    this.nodes.put({ metadata, status: { allocatable: { [gpu]: String(gpus), pods: '9' } } });
  }

  /** Reboots a node at once. Its kubelet then misses the containers of its pods. */
  restartNode(name: string): void {
    for (const job of this.jobs) {
      const lost = job.livePods.filter(({ spec, status }) => spec.nodeName === name && status?.phase === 'Running');
      for (const { metadata } of lost) job.terminate(metadata.name, 255, { reason: 'Unknown' });
    }
  }

  submit(arrival: Arrival): void {
    const job = new QueuedJob(arrival);
    job.nowMs = this.#nowMs;
    job.nodes = { availability: 'served', store: this.nodes };
    job.kueue.onWrite = (isFollowed) => void ((!isFollowed || this.winsRace()) && this.#runKueue());
    this.jobs.push(job);
    job.reconcileOnce();
  }

  /** With `writes`, the operator crashes after that many writes for each job, and restarts. */
  tick(writes?: number): void {
    for (const job of this.jobs) if (this.isKueueUp && !job.has('Finished')) this.#maintain(job);
    this.#runKueue();
    for (const job of this.jobs) {
      if (isFinished(job.status) && job.has('Finished')) continue;
      this.#schedule(job);
      this.#runWorkers(job);
      if (writes === undefined) job.reconcile(40);
      else {
        job.reconcileOnce(writes);
        job.restartOperator();
      }
    }
    this.#nowMs += tickSeconds * 1000;
    for (const job of this.jobs) job.nowMs = this.#nowMs;
  }

  #gpusOf = (node: string) => Number(this.nodes.get(`/${node}`)?.status?.allocatable?.[gpu] ?? 0);

  #allows({ spec }: Pod, node: string): boolean {
    const terms = spec.affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution?.nodeSelectorTerms;
    return !terms?.[0]?.matchFields?.some(({ values }) => values?.includes(node));
  }

  /** Nodes for `count` pods, the fullest first. As in Kueue, a node in `unhealthyNodes` is a candidate too. */
  #place(job: QueuedJob, count: number, tenants = this.jobs): string[] | undefined {
    const booked = tenants.flatMap((each) => (each.bookedGpus ? each.slots.map((node) => ({ node, each })) : []));
    const room = this.nodes.list().map(({ metadata: { name } }) => {
      const used = booked.reduce((sum, { node, each }) => sum + (node === name ? each.arrival.gpusPerWorker : 0), 0);
      const free = this.#allows(job.podSet.template, name) ? Math.max(0, this.#gpusOf(name) - used) : 0;
      return Array.from({ length: Math.floor(free / job.arrival.gpusPerWorker) }, () => name);
    });
    const slots = room.sort((a, b) => a.length - b.length).flat();
    return slots.length < count ? undefined : slots.slice(0, count);
  }

  /** The most pods of the job that Kueue can admit, if that is at least its `minCount`. */
  #admissible(job: QueuedJob, tenants = this.jobs): number | undefined {
    const { count, minCount = count } = job.podSet;
    const freeGpus = tenants.reduce((free, each) => free - each.bookedGpus, this.#settings.quota);
    const hasNodes = (pods: number) => !this.#settings.hasTopology || this.#place(job, pods, tenants) !== undefined;
    const counts = Array.from({ length: count - minCount + 1 }, (_, fewer) => count - fewer);
    return counts.find((pods) => pods * job.gpusPerPod <= freeGpus && hasNodes(pods));
  }

  #fits = (job: QueuedJob, tenants = this.jobs) => this.#admissible(job, tenants) !== undefined;

  #assign(job: QueuedJob, slots: string[], count = slots.length): object {
    job.slots = slots;
    const individual = { prefix: 'node-', roots: [...new Set(slots)].map((node) => node.slice('node-'.length)) };
    const topologyAssignment = { levels: [hostnameLabel], slices: [{ valuesPerLevel: [{ individual }] }] };
    const assignment = this.#settings.hasTopology ? { topologyAssignment } : {};
    return { admission: { clusterQueue: 'gpus', podSetAssignments: [{ count, ...assignment }] } };
  }

  #evict(job: QueuedJob, reason: string): void {
    if (job.has('Evicted')) return;
    job.isEntitled &&= reason === 'NodeFailures';
    job.set('Evicted', true, reason, { admissionChecks: [{ name: 'check', state: 'Pending', message: '' }] });
  }

  #runKueue(): void {
    const known = this.jobs.filter((job) => job.workload !== undefined && !job.has('Finished'));
    // A job that could not start twice in a row lets the others pass.
    for (const job of known)
      if (job.status.scheduling?.returnedAdmissions && isOnHold(job.workload!)) job.isEntitled = false;
    if (!this.isKueueUp) return;
    for (const job of known) if (job.has('Evicted')) job.provisioned = undefined;
    const pending = known.filter(({ workload }) => !hasQuota(workload!) && !isOnHold(workload!));
    const queue = pending.filter(({ workload }) => workload!.spec.queueName === 'gpus');
    for (const job of queue.sort((a, b) => b.workload!.spec.priority! - a.workload!.spec.priority!)) {
      if (this.#fits(job)) {
        this.#reserve(job);
        continue;
      }
      const victim = known.findLast((each) => each.bookedGpus > 0 && !each.arrival.isUrgent);
      const urgent = known.filter(({ arrival }) => arrival.isUrgent);
      const isPreempting = job.arrival.isUrgent && victim !== undefined && this.#fits(job, urgent);
      if (isPreempting) this.#evict(victim, 'Preempted');
      if (isPreempting || this.#settings.strategy === 'StrictFIFO') break;
    }
  }

  #reserve(job: QueuedJob): void {
    this.onAdmission(job, this.#fits);
    // The operator may not have seen the user's last change yet.
    job.isEntitled = !job.spec.suspend && job.spec.workers.replicas === job.podSet.count;
    assert.equal(job.workload!.status?.reclaimablePods, undefined, 'a reclaimed pod outlasts its admission');
    const count = this.#admissible(job)!;
    const slots = this.#settings.hasTopology ? this.#place(job, count)! : [];
    job.set('QuotaReserved', true, 'QuotaReserved', this.#assign(job, slots, count));
    const eviction = workloadCondition(job.workload!, 'Evicted');
    if (eviction) job.set('Evicted', false, 'QuotaReserved', {}, `Previously: ${eviction.message}`);
    assert.notEqual(job.workload!.status?.admissionChecks?.[0]?.state, 'Ready', 'the admission check was skipped');
    job.provisioned ??= job.podSet.count;
    job.set('Admitted', true, 'Admitted', { admissionChecks: [{ name: 'check', state: 'Ready', message: '' }] });
  }

  /** Replaces nodes, and enforces `waitForPodsReady`. */
  #maintain(job: QueuedJob): void {
    if (!job.has('Admitted') || job.has('Evicted')) return;
    const marked = job.workload!.status?.unhealthyNodes?.map(({ name }) => name) ?? [];
    const unhealthy = job.slots.find((node) => marked.includes(node) || this.nodes.get(`/${node}`) === undefined);
    if (unhealthy !== undefined) {
      const others = job.slots.filter((node) => node !== unhealthy);
      const replacement = this.#place(job, job.slots.length - others.length);
      if (replacement === undefined) this.#evict(job, 'NodeFailures');
      else job.set('QuotaReserved', true, 'QuotaReserved', this.#assign(job, [...others, ...replacement]));
    }
    const readiness = workloadCondition(job.workload!, 'PodsReady');
    const since = readiness?.reason === 'WaitForRecovery' ? readiness : workloadCondition(job.workload!, 'Admitted')!;
    if (job.has('PodsReady') || this.#nowMs - Date.parse(since.lastTransitionTime) < podsReadyTimeoutMs) return;
    assert.ok(job.startedTicks < 5, 'a job that makes progress was evicted');
    this.#evict(job, 'PodsReadyTimeout');
    // Kueue's backoff would move the job to the end of the queue.
    this.jobs.push(...this.jobs.splice(this.jobs.indexOf(job), 1));
  }

  #schedule(job: QueuedJob): void {
    for (const pod of job.livePods.filter(({ spec }) => spec.nodeName === undefined)) {
      if (pod.spec.schedulingGates?.length) {
        const pinned = job.livePods.map(({ spec }) => spec.nodeSelector?.[hostnameLabel]);
        const count = (nodes: (string | undefined)[], node: string) => nodes.filter((each) => each === node).length;
        const slot = job.slots.find((node) => count(pinned, node) < count(job.slots, node));
        const isMarked = job.workload?.status?.unhealthyNodes?.some(({ name }) => name === slot);
        if (slot === undefined || isMarked || !this.isKueueUp) continue;
        Object.assign(pod.spec, { schedulingGates: [], nodeSelector: { [hostnameLabel]: slot } });
      }
      const bound = this.jobs.flatMap((each) => each.livePods.map(({ spec }) => ({ node: spec.nodeName, each })));
      const node = this.nodes.list().find(({ metadata: { name } }) => {
        const used = bound.reduce((sum, { node, each }) => sum + (node === name ? each.arrival.gpusPerWorker : 0), 0);
        const isSelected = (pod.spec.nodeSelector?.[hostnameLabel] ?? name) === name && this.#allows(pod, name);
        return isSelected && used + job.arrival.gpusPerWorker <= this.#gpusOf(name);
      });
      if (node !== undefined) pod.spec.nodeName = node.metadata.name;
      const verdict = { reason: 'Unschedulable', message: `0/9 nodes are available: 1 Insufficient ${gpu}.` } as const;
      job.schedule(pod.metadata.name, node === undefined ? verdict : undefined);
    }
    const isStuck = job.livePods.some(({ status }) => status?.conditions?.[0]?.reason === 'Unschedulable');
    job.unschedulableTicks = isStuck ? job.unschedulableTicks + 1 : 0;
  }

  #runWorkers(job: QueuedJob): void {
    const { behavior, trainingTicks } = job.arrival;
    const attempt = job.status.attempt ?? 0;
    for (const pod of job.pods.list().filter(({ spec }) => spec.nodeName !== undefined)) {
      const { name, deletionTimestamp } = pod.metadata;
      const isLost = this.nodes.get(`/${pod.spec.nodeName}`) === undefined;
      // Rank 0 exports the model after the other workers have exited, also within its grace period.
      const isExporting = indexOf(pod) === 0 && job.trainedTicks >= trainingTicks && job.startedTicks > 0;
      if (isExporting && !isLost && !hasEnded(pod) && pod.status?.phase === 'Running') {
        job.terminate(name, 0);
        const hasFailure = job.status.failures?.[0]?.attempt === attempt;
        if (
          !hasFailure &&
          job.livePods.length === 0 &&
          !job.pods.list().some(({ status }) => status?.phase === 'Failed')
        )
          job.completedIn ??= attempt;
        job.success = { uid: 'job-1', attempt };
      }
      if (pod.metadata.finalizers?.length) {
        if (deletionTimestamp !== undefined && !isLost && !hasEnded(job.pod(name))) job.terminate(name, 143);
        continue;
      }
      // The garbage collector removes the pods of a deleted node.
      if (deletionTimestamp !== undefined || (isLost && pod.status?.phase === 'Pending')) job.remove(name);
      else if (isLost || hasEnded(job.pod(name))) continue;
      else if (this.faulty.has(pod.spec.nodeName!)) {
        job.terminate(name, 18);
        job.ownFailures++;
      } else if (pod.status?.phase === 'Pending') job.run(name, false);
    }
    const running = job.livePods.filter(
      ({ spec, status }) => status?.phase === 'Running' && this.nodes.get(`/${spec.nodeName}`),
    );
    if (running.length !== job.status.workers?.desired || job.status.restarts?.nextTime) {
      job.startedTicks = 0;
      job.trainedTicks = Math.min(job.trainedTicks, trainingTicks - 1);
      return;
    }
    const report = { job: { uid: 'job-1', attempt }, step: 0, totalSteps: 3, engine: 'wasm' };
    job.report = { ...report, tokenizedRows: ++job.startedTicks };
    if (behavior === 'slowStart' && job.startedTicks * tickSeconds * 1000 < 1.2 * podsReadyTimeoutMs) return;
    for (const { metadata } of running) job.run(metadata.name);
    if (behavior === 'fillsDisk') {
      const message = 'The node was low on resource: ephemeral-storage. ';
      const conditions = [{ type: 'DisruptionTarget', status: 'True', reason: 'TerminationByKubelet', message }];
      job.change(running[0]!.metadata.name, { phase: 'Failed', reason: 'Evicted', message, conditions });
      job.ownFailures++;
    } else if (++job.trainedTicks >= trainingTicks) {
      for (const pod of running) if (indexOf(pod) > 0) job.terminate(pod.metadata.name, 0);
    }
  }
}
