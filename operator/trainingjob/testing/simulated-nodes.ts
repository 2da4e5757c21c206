import { isDeepStrictEqual } from 'node:util';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import type { sharedServices } from '@hayate/crds/waiting.ts';
import { configVariable, type WorkerConfig } from '@hayate/crds/worker-config.ts';
import { hasEnded, type Node, type Pod } from '../../kube/core.ts';
import { Store } from '../../kube/store.ts';
import { isResizing } from '../conditions.ts';
import { isStandby } from '../desired/labels.ts';
import type { PollAnswer } from '../failure/poll-answers.ts';
import type { Observed } from '../observe.ts';
import { capacityFor, selectsNode } from '../placement/competition.ts';
import { isActive } from '../placement/membership.ts';
import { indexOf } from '../worker-pod.ts';
import { SimulatedCluster, specOf } from './simulated-cluster.ts';
import { SimulatedKueue } from './simulated-kueue.ts';

const gpu = 'nvidia.com/gpu';
const foreignSpec: Pod['spec'] = {
  nodeSelector: { pool: 'spot' },
  containers: [{ name: 'other', resources: { limits: { [gpu]: '1' } } }],
};

/** The defaults of Kubernetes and Hayate. A dead node is noticed 50 s after its last lease, by a loop of 5 s. */
const seconds = {
  untilUnknown: 55,
  untilNotReady: 40,
  untilDiskPressure: 10,
  toleration: 300,
  podCollection: 60,
  heartbeat: 30,
  poll: 5,
  hubRetries: 60,
  storageRetries: 130,
  storageTry: 10,
  untilPressureReport: 10,
};

/**
 * `off` has no goodbye. `apiCut` silences only the kubelet, and `podsCut` breaks only the pod network. Running workers
 * survive `runtimeDead`. With `noRegistry`, `noStorage`, `noHub` and `noDns`, only this node cannot reach that
 * service. With `noSandbox`, its network plugin fails for new pods. With `diskGone`, the kubelet evicts pods as with
 * `diskFull`, but has no byte left to record that.
 */
export const nodeFaults = [
  'off',
  'deleted',
  'apiCut',
  'podsCut',
  'runtimeDead',
  'diskFull',
  'diskGone',
  'noRegistry',
  'noStorage',
  'noHub',
  'noSandbox',
  'noDns',
] as const;
export type NodeFault = (typeof nodeFaults)[number];
export type Service = (typeof sharedServices)[number];

/** What the jobs of a simulation share. */
interface Site {
  names: string[];
  nodes: Store<Node>;
  faults: Map<string, { fault: NodeFault; sinceMs: number }>;
  cordoned: Set<string>;
  /** The nodes of another pool, which are free. */
  otherPool: Set<string>;
  held: Set<string>;
  /** The pods of other workloads, oldest first. Each needs a GPU of the pool `spot`. The operator cannot see them. */
  foreignPods: { createdMs: number; node?: string | undefined }[];
  /** The services that are down. */
  outages: Set<Service>;
  jobs: SimulatedNodes[];
}

/** A worker's process. The operator sees it only through its kubelet and its /status. */
interface Process {
  pod: string;
  index: number;
  node: string;
  config: WorkerConfig;
  attempt: number;
  ageSeconds: number;
  /** The rank 0 that it has joined, and for how long they have not heard from each other. */
  leader?: Process | undefined;
  silentSeconds: number;
  /** How long the worker has waited for the replacement of a lost peer. */
  waitedSeconds?: number;
  /** On rank 0: how long all workers have been with it. */
  completeSeconds: number;
  isTraining: boolean;
  lostPeer?: PollAnswer['lostPeer'];
  outage?: PollAnswer['outage'];
  /** The outcome of its latest try of the storage. */
  reachesStorage?: boolean;
  exitCode?: number;
}

/**
 * Jobs on nodes of one GPU each, with a scheduler, kubelets, the node lifecycle controller and workers that keep the
 * timing of real ones. The operator reconciles only after a change, or when it has asked to.
 */
export class SimulatedNodes extends SimulatedCluster {
  pullSeconds = 10;
  /** From the arrival of the last worker to the first step. */
  startSeconds = 20;
  isSharded = false;
  /** False while no node can mount the workers' volumes. */
  hasVolumes = true;
  /** True if a deleted pod stays for its whole grace period, as with a long preStop hook. */
  ignoresSigterm = false;
  /** One step takes a second, and none is lost. */
  step = 0;
  readonly #site: Site;
  readonly #processes = new Map<string, Process>();
  readonly #pulled = new Map<string, number>();
  readonly #missedPolls = new Set<string>();
  #seen: unknown;
  #dueMs = 0;

  /** @param nodes a number of new nodes, or a job whose nodes this one competes for */
  constructor(nodes: number | SimulatedNodes, workers: object, spec: object = {}) {
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: 100_000 };
    const checkpoint = { directory: 's3://models/vgg' };
    const name = typeof nodes === 'number' ? 'vgg' : `rival${nodes.#site.jobs.length}`;
    super(specOf({ workers: { resourceName: gpu, ...workers }, training, checkpoint, ...spec }), name);
    if (typeof nodes === 'number') {
      const names = Array.from({ length: nodes }, (_, index) => `n${index}`);
      const sets = {
        cordoned: new Set<string>(),
        otherPool: new Set<string>(),
        held: new Set<string>(),
        outages: new Set<Service>(),
      };
      this.#site = { names, nodes: new Store(), faults: new Map(), ...sets, foreignPods: [], jobs: [] };
    } else {
      this.#site = nodes.#site;
      this.nowMs = nodes.nowMs;
    }
    this.#site.jobs.push(this);
    this.neighbors = () => this.#site.jobs.filter((job) => job !== this);
    // The operator tells jobs apart by their UIDs.
    const uid = `job-${this.#site.jobs.length}`;
    this.jobs.put({ ...this.job!, metadata: { ...this.job!.metadata, uid, resourceVersion: uid } });
    this.nodes = { availability: 'served', store: this.#site.nodes };
    if ('scheduling' in spec) this.kueue = new SimulatedKueue();
    this.#controlNodes();
  }

  get outages(): Set<Service> {
    return this.#site.outages;
  }

  /** The nodes of the job's workers that have not ended, sorted. */
  get workerNodes(): string[] {
    const workers = this.pods.list().filter((pod) => isActive(pod) && !isStandby(pod));
    return workers.flatMap(({ spec }) => spec.nodeName ?? []).sort();
  }

  override observe(): Observed | undefined {
    const observed = super.observe();
    const others = this.neighbors();
    const otherPods = () => others.flatMap((job) => job.pods.list());
    for (const other of others) this.jobs.put(other.job!);
    return observed && { ...observed, otherPods };
  }

  breakNode(name: string, fault: NodeFault): void {
    this.#site.faults.set(name, { fault, sinceMs: this.nowMs });
  }

  cordon(name: string): void {
    this.#site.cordoned.add(name);
  }

  /** Adds a node outside of the pool `spot`. */
  addNodeOfOtherPool(name: string): void {
    this.#site.names.unshift(name);
    this.#site.otherPool.add(name);
  }

  /** Adds a node whose GPU another workload has, for good. */
  addHeldNode(name: string): void {
    this.#site.names.push(name);
    this.#site.held.add(name);
  }

  /** Creates a pod of another workload. It takes the first node that is free, and keeps it. */
  addForeignPod(): void {
    this.#site.foreignPods.push({ createdMs: this.nowMs });
    this.#schedule();
  }

  removeForeignPods(): void {
    this.#site.foreignPods.length = 0;
  }

  healNode(name: string): void {
    this.#site.faults.delete(name);
  }

  /** Deletes the job, and creates it again at once. The garbage collector deletes its pods. */
  applyAgain(): void {
    const { metadata, status: _status, ...job } = this.job!;
    for (const pod of this.pods.list()) this.deletePod(pod.metadata.name);
    this.jobs.put({ ...job, metadata: { ...metadata, uid: `${metadata.uid}-again`, resourceVersion: 'again' } });
    for (const store of [this.services, this.networkPolicies]) store.replace([]);
  }

  /** Kills the workers of a node. */
  kill(node: string): void {
    for (const process of this.#live()) if (process.node === node) process.exitCode = 137;
  }

  /** Makes the workers of a node exit as after SIGTERM, although nobody has deleted their pods. */
  signal(node: string): void {
    for (const process of this.#live()) if (process.node === node) process.exitCode = exitCodes.terminated;
  }

  /** Advances all jobs. The scheduler is faster than the operator. */
  advance(duration: number): void {
    const { jobs } = this.#site;
    for (let second = 0; second < duration; second++) {
      for (const job of jobs) job.nowMs += 1000;
      for (const job of jobs) {
        job.#controlNodes();
        job.#runWorkers();
        for (const pod of job.pods.list()) job.#runKubelet(pod);
        if (job.nowMs % (1000 * seconds.poll) === 0) job.#askWorkers();
      }
      this.#schedule();
      for (const job of jobs) job.#runOperator();
      this.#schedule();
    }
  }

  /** Advances to the next step, and returns the seconds until then without one start of the workers. */
  downtimeSeconds(limit = 400): number {
    const { step, nowMs } = this;
    for (let second = 0; second < limit && this.step === step; second++) this.advance(1);
    return this.step === step ? Infinity : (this.nowMs - nowMs) / 1000 - this.pullSeconds - this.startSeconds;
  }

  /** A scheduled pod stays until its kubelet confirms its termination. A second deletion only shortens the wait. */
  protected override deletePod(name: string, graceSeconds?: number): void {
    const pod = this.pod(name);
    const grace = graceSeconds ?? pod.spec.terminationGracePeriodSeconds ?? 30;
    const isGone = grace === 0 || pod.spec.nodeName === undefined || hasEnded(pod);
    if (isGone && !pod.metadata.finalizers?.length) return this.remove(name);
    if (grace >= (pod.metadata.deletionGracePeriodSeconds ?? Infinity)) return;
    const deletionTimestamp = new Date(this.nowMs + 1000 * grace).toISOString();
    this.change(name, {}, { deletionTimestamp, deletionGracePeriodSeconds: grace });
  }

  #runOperator(): void {
    const versions = () =>
      [this.job!, ...this.pods.list(), ...this.#site.nodes.list()].map(({ metadata }) => metadata.resourceVersion);
    const resizes = () => this.#site.jobs.map(({ status }) => isResizing(status));
    const state = () => [versions(), resizes(), this.poll, this.report, this.kueue?.workload];
    if (this.kueue?.workload) this.kueue.admit();
    // Each report of a job that trains is followed by a reconcile. Only a job with rivals learns something from it.
    const isPolled = this.#site.jobs.length > 1 && this.nowMs % (1000 * seconds.poll) === 0;
    if (!isPolled && isDeepStrictEqual(state(), this.#seen) && this.nowMs < this.#dueMs) return;
    this.reconcile();
    this.#seen = state();
    this.#dueMs = this.nowMs + (this.requested.requeueAfterMs ?? Infinity);
  }

  #secondsOf(node: string | undefined, ...faults: NodeFault[]): number {
    const broken = this.#site.faults.get(node ?? '');
    return broken && faults.includes(broken.fault) ? (this.nowMs - broken.sinceMs) / 1000 : -1;
  }

  #controlNodes(): void {
    const { names, nodes } = this.#site;
    for (const name of names) {
      const symptoms = {
        unreachable: this.#secondsOf(name, 'off', 'apiCut') >= seconds.untilUnknown,
        'not-ready': this.#secondsOf(name, 'runtimeDead') >= seconds.untilNotReady,
        unschedulable: this.#site.cordoned.has(name),
        'disk-pressure':
          this.#secondsOf(name, 'diskFull') >= seconds.untilDiskPressure ||
          this.#secondsOf(name, 'diskGone') >= seconds.untilDiskPressure + seconds.untilPressureReport,
      };
      const keys = Object.entries(symptoms).flatMap(([key, holds]) => (holds ? `node.kubernetes.io/${key}` : []));
      const pool = this.#site.otherPool.has(name) ? 'other' : 'spot';
      const metadata = { name, labels: { pool }, resourceVersion: `v${keys.join()}` };
      const taints = keys.map((key) => ({ key, effect: 'NoSchedule' }));
      const reported = symptoms['not-ready']
        ? { status: 'False', message: 'container runtime is down' }
        : { status: 'True' };
      const conditions = [
        { type: 'Ready', ...(symptoms.unreachable ? { status: 'Unknown' } : reported) },
        { type: 'DiskPressure', status: symptoms['disk-pressure'] ? 'True' : 'False' },
      ];
      if (this.#secondsOf(name, 'deleted') >= 0) nodes.remove({ metadata });
      else nodes.put({ metadata, spec: { taints }, status: { conditions, allocatable: { [gpu]: '1' } } });
    }
    for (const pod of this.pods.list()) {
      const { name, deletionTimestamp } = pod.metadata;
      const unknownSeconds = Math.max(
        this.#secondsOf(pod.spec.nodeName, 'off', 'apiCut') - seconds.untilUnknown,
        this.#secondsOf(pod.spec.nodeName, 'runtimeDead') - seconds.untilNotReady,
      );
      // Nothing changes for a pod that was not ready.
      const isReady = pod.status?.conditions?.some(({ type, status }) => type === 'Ready' && status === 'True');
      if (unknownSeconds >= 0 && isReady) this.#setCondition(name, { type: 'Ready', status: 'False' });
      if (unknownSeconds >= seconds.toleration && deletionTimestamp === undefined) {
        this.#setCondition(name, { type: 'DisruptionTarget', status: 'True', reason: 'DeletionByTaintManager' });
        this.deletePod(name);
      } else if (this.#secondsOf(pod.spec.nodeName, 'deleted') >= seconds.podCollection) this.remove(name);
    }
  }

  #setCondition(name: string, condition: { type: string; status: string; reason?: string }): void {
    const others = (this.pod(name).status?.conditions ?? []).filter(({ type }) => type !== condition.type);
    this.change(name, { conditions: [...others, condition] });
  }

  /** Tries to place each pending pod, oldest first. */
  #schedule(): void {
    const { jobs, foreignPods } = this.#site;
    const ofJobs = jobs.flatMap((job) =>
      job.pods
        .list()
        .filter(({ spec }) => spec.nodeName === undefined)
        .map((pod) => ({ createdMs: Date.parse(pod.metadata.creationTimestamp!), place: () => job.#place(pod) })),
    );
    const foreign = foreignPods
      .filter(({ node }) => node === undefined)
      .map((pod) => ({ ...pod, place: () => (pod.node = this.#freeNodes(foreignSpec)[0]?.metadata.name) }));
    for (const { place } of [...foreign, ...ofJobs].sort((a, b) => a.createdMs - b.createdMs)) place();
  }

  #freeNodes(spec: Pod['spec']): Node[] {
    const { jobs, foreignPods, held } = this.#site;
    const tenants = jobs.flatMap((job) => job.pods.list()).filter((each) => !hasEnded(each));
    const used = [...tenants.map((each) => each.spec.nodeName), ...foreignPods.map(({ node }) => node), ...held];
    return this.#site.nodes.list().filter((node) => !used.includes(node.metadata.name) && capacityFor(spec, node) > 0);
  }

  /** Like the real scheduler, it does not mention a volume while the nodes are full. */
  #place(pod: Pod): void {
    const { metadata, spec, status } = pod;
    const { name, deletionTimestamp } = metadata;
    if (deletionTimestamp !== undefined) return;
    const [free] = this.#freeNodes(spec).sort((a, b) => scoreOf(pod, b) - scoreOf(pod, a));
    if (free !== undefined) {
      spec.nodeName = free.metadata.name;
      return this.schedule(name);
    }
    const suitable = this.#site.nodes.list().filter((node) => capacityFor(spec, node) > 0);
    const isTainted = this.#site.nodes.list().some((node) => node.spec?.taints?.length);
    const message = `${isTainted ? '1 node(s) had untolerated taint(s), ' : ''}${suitable.length} Insufficient ${gpu}.`;
    if (status?.conditions?.[0]?.message !== message) this.schedule(name, { reason: 'Unschedulable', message });
  }

  #runKubelet(pod: Pod): void {
    const { name, deletionTimestamp } = pod.metadata;
    const { nodeName } = pod.spec;
    if (nodeName === undefined || this.#secondsOf(nodeName, 'off', 'deleted', 'apiCut', 'runtimeDead') >= 0) return;
    const process = this.#processes.get(name);
    if (process?.exitCode !== undefined && !hasEnded(pod)) {
      const outage = { reason: 'ServiceUnavailable', message: 'the Hub is down' };
      const report = { class: 'dataUnavailable', rank: 0, ...outage };
      const isOfHub = process.exitCode === exitCodes.dataUnavailable;
      return this.terminate(name, process.exitCode, isOfHub ? { message: JSON.stringify(report) } : {});
    }
    if (deletionTimestamp !== undefined) {
      if (this.ignoresSigterm && Date.parse(deletionTimestamp) > this.nowMs) return;
      if (process !== undefined && process.exitCode === undefined) process.exitCode = exitCodes.terminated;
      else if (!pod.metadata.finalizers?.length) this.remove(name);
      return;
    }
    // A kubelet stops the sandbox of a pod that has ended, and reports that like a sandbox that it cannot create.
    if (hasEnded(pod)) return this.#reportSandbox(pod, false);
    if (this.#secondsOf(nodeName, 'diskFull', 'diskGone') >= seconds.untilDiskPressure) {
      if (process !== undefined) process.exitCode = 137;
      if (process !== undefined && this.#secondsOf(nodeName, 'diskGone') >= 0) return;
      const conditions = [{ type: 'DisruptionTarget', status: 'True', reason: 'TerminationByKubelet' }];
      const eviction = { message: 'The node was low on resource: ephemeral-storage.', conditions };
      const rejection = { message: 'Pod was rejected: The node had condition: [DiskPressure]. ' };
      return this.change(name, { phase: 'Failed', reason: 'Evicted', ...(process ? eviction : rejection) });
    }
    if (!this.#pulled.has(name) && !this.#createSandbox(pod)) return;
    const cannotPull =
      this.outages.has('Registry') || this.#secondsOf(nodeName, 'noRegistry', 'diskFull', 'diskGone') >= 0;
    if (cannotPull && (this.#pulled.get(name) ?? 0) < this.pullSeconds) {
      const failed = [{ name: 'worker', state: { waiting: { reason: 'ErrImagePull', message: 'i/o timeout' } } }];
      if (!isDeepStrictEqual(pod.status?.containerStatuses, failed)) this.change(name, { containerStatuses: failed });
      return void this.#pulled.set(name, 0);
    }
    const pulledSeconds = (this.#pulled.get(name) ?? 0) + 1;
    this.#pulled.set(name, pulledSeconds);
    const waiting = { name: 'worker', ready: false, state: { waiting: { reason: 'ContainerCreating' } } };
    if (pulledSeconds === 1) this.change(name, { containerStatuses: [waiting] });
    if (pulledSeconds < this.pullSeconds) return;
    if (pulledSeconds === this.pullSeconds) this.#startProcess(pod);
    const isReady = process?.isTraining === true;
    const ready = {
      type: 'Ready',
      ...(isReady ? { status: 'True' } : { status: 'False', reason: 'ContainersNotReady' }),
    };
    if (pod.status?.conditions?.some((each) => isDeepStrictEqual(each, ready))) return;
    this.run(name, isReady);
    this.change(name, { podIP: name });
    this.#setCondition(name, ready);
  }

  #createSandbox(pod: Pod): boolean {
    const isCreated = this.#secondsOf(pod.spec.nodeName, 'noSandbox') < 0 && this.hasVolumes;
    this.#reportSandbox(pod, isCreated);
    return isCreated;
  }

  #reportSandbox({ metadata, status }: Pod, exists: boolean): void {
    const condition = { type: 'PodReadyToStartContainers', status: exists ? 'True' : 'False' };
    if (!status?.conditions?.some((each) => isDeepStrictEqual(each, condition)))
      this.#setCondition(metadata.name, condition);
  }

  #startProcess(pod: Pod): void {
    const text = pod.spec.containers[0]?.env?.find(({ name }) => name === configVariable)?.value;
    if (text === undefined) return; // A standby pod idles.
    const config = JSON.parse(text) as WorkerConfig;
    const place = { pod: pod.metadata.name, index: indexOf(pod), node: pod.spec.nodeName! };
    const counters = { attempt: config.job.attempt, ageSeconds: 0, silentSeconds: 0, completeSeconds: 0 };
    this.#processes.set(place.pod, { ...place, ...counters, config, isTraining: false });
  }

  #live(): Process[] {
    const isLive = ({ node, exitCode }: Process) =>
      exitCode === undefined && this.#secondsOf(node, 'off', 'deleted') < 0;
    return [...this.#processes.values()].filter(isLive);
  }

  #hasNetwork = ({ node }: Process) => this.#secondsOf(node, 'off', 'deleted', 'podsCut') < 0;

  #areConnected(a: Process, b: Process): boolean {
    return a === b || [a, b].every((each) => this.#hasNetwork(each) && each.exitCode === undefined);
  }

  #runWorkers(): void {
    const live = this.#live();
    for (const process of live) {
      process.ageSeconds += 1;
      process.waitedSeconds = process.lostPeer ? (process.waitedSeconds ?? 0) + 1 : 0;
      if (process.waitedSeconds > process.config.startupSeconds) process.exitCode = exitCodes.peerLost;
      const isNew = process.leader === undefined && process.lostPeer === undefined;
      process.outage = this.#outageOf(process, isNew);
      if (process.ageSeconds % seconds.storageTry === 0)
        process.reachesStorage = this.#reaches(process.node, 'Storage');
      const isIsolated = process.config.worldSize === 1 && !this.#hasNetwork(process);
      const isolatedSeconds = Math.min(process.ageSeconds, this.#secondsOf(process.node, 'podsCut'));
      if (isIsolated && isolatedSeconds >= seconds.storageRetries) process.exitCode = exitCodes.storage;
      const lacksHub = this.outages.has('DataSource') || this.#secondsOf(process.node, 'noHub') >= 0;
      const lacksModel = isNew && process.attempt === process.config.job.attempt && lacksHub;
      if (lacksModel && process.ageSeconds >= seconds.hubRetries) process.exitCode = exitCodes.dataUnavailable;
      if (lacksModel || (isNew && process.outage)) continue;
      for (const peer of this.#calledBy(process)) {
        if (peer.attempt >= process.attempt || !this.#areConnected(process, peer)) continue;
        const rejoined = { leader: undefined, lostPeer: undefined, isTraining: false, completeSeconds: 0 };
        Object.assign(peer, { ...rejoined, attempt: process.attempt });
      }
      const rank0 = live.find(({ index, attempt }) => index === 0 && attempt === process.attempt);
      if (rank0 && !rank0.lostPeer && (rank0 === process || rank0.leader) && this.#areConnected(process, rank0))
        process.leader ??= rank0;
    }
    for (const [leader, members] of Map.groupBy(this.#processes.values(), (each) => each.leader))
      if (leader !== undefined)
        this.#runGroup(
          leader,
          members.filter(({ attempt }) => attempt === leader.attempt),
        );
  }

  #reaches(node: string, service: Exclude<Service, 'Registry'>): boolean {
    const fault = ({ Storage: 'noStorage', DataSource: 'noHub', DNS: 'noDns' } as const)[service];
    return !this.outages.has(service) && this.#secondsOf(node, 'off', 'deleted', 'podsCut', fault) < 0;
  }

  /** Only rank 0 uses the storage unless the job is sharded, and only the workers of a new group use DNS. */
  #outageOf(process: Process, isNew: boolean): PollAnswer['outage'] {
    if ((process.index === 0 || this.isSharded) && !this.#reaches(process.node, 'Storage'))
      return { service: 'Storage', message: 'ETIMEDOUT' };
    const usesDns =
      isNew && process.index > 0 && !process.config.replacement && process.attempt === process.config.job.attempt;
    return usesDns && !this.#reaches(process.node, 'DNS') ? { service: 'DNS', message: 'EAI_AGAIN' } : undefined;
  }

  #runGroup(leader: Process, members: readonly Process[]): void {
    const lose = (witness: Process, { index }: Process) => {
      witness.lostPeer ??= { rank: index, message: `rank ${index} was silent` };
      witness.isTraining = false;
      if (!witness.config.rejoin && witness.exitCode === undefined) witness.exitCode = exitCodes.peerLost;
    };
    for (const member of members) {
      member.silentSeconds = this.#areConnected(member, leader) ? 0 : member.silentSeconds + 1;
      const hasClosed = [member, leader].some(({ exitCode }) => exitCode !== undefined && exitCode !== 0);
      if (member.silentSeconds === 0 || !(hasClosed || member.silentSeconds > seconds.heartbeat)) continue;
      lose(member, leader);
      for (const witness of members) if (this.#areConnected(witness, leader)) lose(witness, member);
    }
    const { worldSize, training } = leader.config;
    const isWell = (member: Process) => this.#live().includes(member) && !member.lostPeer && member.silentSeconds === 0;
    if (members.filter(isWell).length < worldSize || ++leader.completeSeconds < this.startSeconds) return;
    this.step += 1;
    for (const member of members) member.isTraining = true;
    if (this.step >= training.steps!) for (const member of members) member.exitCode = 0;
  }

  /** See `announceAttempt` of the worker. */
  #calledBy(process: Process): Process[] {
    const { job, replacement, worldSize } = process.config;
    const all = [...this.#processes.values()];
    if (job.attempt !== process.attempt || process.lostPeer) return [];
    if (replacement) return all.filter(({ pod }) => replacement.survivors.includes(`${pod}:29600`));
    const peers = all.filter((peer) => peer !== process && peer.config.job.attempt === job.attempt);
    if (process.index === 0) return peers.filter(({ leader }) => leader === undefined);
    const neighbor = (process.index % (worldSize - 1)) + 1;
    return process.leader ? [] : peers.filter(({ index }) => index === 0 || index === neighbor);
  }

  #askWorkers(): void {
    const { reportSource } = this.requested;
    if (reportSource === undefined) return;
    const pollAnswers = reportSource.workers.map(({ pod }): PollAnswer => {
      const process = this.#live().find((each) => each.pod === pod && this.#hasNetwork(each));
      const isSilent = process === undefined && this.#missedPolls.has(pod);
      if (process === undefined) this.#missedPolls.add(pod);
      if (process === undefined) return { pod, isSilent };
      this.#missedPolls.delete(pod);
      const called = process.isTraining ? [] : this.#calledBy(process);
      const addressesOf = (isReached: boolean) =>
        called.flatMap((peer) => (this.#areConnected(process, peer) === isReached ? `${peer.pod}:29600` : []));
      const unreached = addressesOf(false);
      const reachability = unreached.length > 0 ? { reached: addressesOf(true), unreached } : undefined;
      return {
        pod,
        attempt: process.attempt,
        lostPeer: process.lostPeer,
        reachability,
        outage: process.outage,
        reachesStorage: process.reachesStorage,
      };
    });
    const { uid, attempt } = reportSource;
    this.poll = { uid, attempt, pollAnswers };
    if (!this.#processes.get(pollAnswers[0]!.pod)?.isTraining) return;
    // The step stays, since each change costs a reconcile.
    const timeToFirstStep = { loading: this.startSeconds };
    this.report = { job: { uid, attempt }, step: 1, totalSteps: 100_000, engine: 'xla', timeToFirstStep };
  }
}

function scoreOf({ spec }: Pod, node: Node): number {
  const terms = spec.affinity?.nodeAffinity?.preferredDuringSchedulingIgnoredDuringExecution ?? [];
  const isMet = ({ preference }: (typeof terms)[number]) => {
    const required = { nodeSelectorTerms: [preference] };
    return selectsNode(
      { affinity: { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: required } } },
      node,
    );
  };
  return terms.filter(isMet).length;
}
