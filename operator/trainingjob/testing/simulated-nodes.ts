import { isDeepStrictEqual } from 'node:util';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { configVariable, type WorkerConfig } from '@hayate/crds/worker-config.ts';
import { hasEnded, type Node, type Pod } from '../../kube/core.ts';
import { Store } from '../../kube/store.ts';
import type { Testimony } from '../failure/testimony.ts';
import { capacityFor } from '../placement/competition.ts';
import { indexOf } from '../restart.ts';
import { SimulatedCluster, specOf } from './simulated-cluster.ts';

const gpu = 'nvidia.com/gpu';

/** The defaults of Kubernetes and Hayate. A dead node is noticed 50 s after its last lease, by a loop of 5 s. */
const seconds = { untilUnknown: 55, toleration: 300, podCollection: 60, heartbeat: 30, poll: 5, storageRetries: 130 };

/** `off` has no goodbye. `apiCut` silences only the kubelet, and `podsCut` breaks only the pod network. */
export type NodeFault = 'off' | 'deleted' | 'apiCut' | 'podsCut';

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
  /** On rank 0: how long all workers have been with it. */
  completeSeconds: number;
  isTraining: boolean;
  lostPeer?: Testimony['lostPeer'];
  exitCode?: number;
}

/**
 * A job on nodes of one GPU each, with a scheduler, kubelets, the node lifecycle controller and workers that keep the
 * timing of real ones. The operator reconciles only after a change, or when it has asked to.
 */
export class SimulatedNodes extends SimulatedCluster {
  pullSeconds = 10;
  /** From the arrival of the last worker to the first step. */
  startSeconds = 20;
  /** One step takes a second, and none is lost. */
  step = 0;
  readonly #nodes = new Store<Node>();
  readonly #faults = new Map<string, { fault: NodeFault; sinceMs: number }>();
  readonly #processes = new Map<string, Process>();
  readonly #pulled = new Map<string, number>();
  readonly #missedPolls = new Set<string>();
  readonly #names: string[];
  #seen: unknown;
  #dueMs = 0;

  constructor(nodes: number, workers: object, spec: object = {}) {
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: 100_000 };
    const checkpoint = { directory: 's3://models/vgg' };
    super(specOf({ workers: { resourceName: gpu, ...workers }, training, checkpoint, ...spec }));
    this.nodes = { availability: 'served', store: this.#nodes };
    this.#names = Array.from({ length: nodes }, (_, index) => `n${index}`);
    this.#controlNodes();
  }

  breakNode(name: string, fault: NodeFault): void {
    this.#faults.set(name, { fault, sinceMs: this.nowMs });
  }

  healNode(name: string): void {
    this.#faults.delete(name);
  }

  /** Makes the workers of a node exit as after SIGTERM, although nobody has deleted their pods. */
  signal(node: string): void {
    for (const process of this.#live()) if (process.node === node) process.exitCode = exitCodes.terminated;
  }

  advance(duration: number): void {
    for (let second = 0; second < duration; second++) {
      this.nowMs += 1000;
      this.#controlNodes();
      this.#runWorkers();
      for (const pod of this.pods.list()) this.#runKubelet(pod);
      if (this.nowMs % (1000 * seconds.poll) === 0) this.#askWorkers();
      this.#runOperator();
      for (const pod of this.pods.list()) if (pod.spec.nodeName === undefined) this.#place(pod);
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
    const versions = () => [...this.pods.list(), ...this.#nodes.list()].map(({ metadata }) => metadata.resourceVersion);
    const state = () => [versions(), this.poll, this.report, this.kueue?.workload];
    if (this.kueue?.workload) this.kueue.admit();
    if (isDeepStrictEqual(state(), this.#seen) && this.nowMs < this.#dueMs) return;
    this.reconcile();
    this.#seen = state();
    this.#dueMs = this.nowMs + (this.requested.requeueAfterMs ?? Infinity);
  }

  #secondsOf(node: string | undefined, ...faults: NodeFault[]): number {
    const broken = this.#faults.get(node ?? '');
    return broken && faults.includes(broken.fault) ? (this.nowMs - broken.sinceMs) / 1000 : -1;
  }

  #controlNodes(): void {
    for (const name of this.#names) {
      const isUnknown = this.#secondsOf(name, 'off', 'apiCut') >= seconds.untilUnknown;
      const metadata = { name, labels: { pool: 'spot' }, resourceVersion: String(isUnknown) };
      const taints = isUnknown ? [{ key: 'node.kubernetes.io/unreachable', effect: 'NoSchedule' }] : [];
      const conditions = [{ type: 'Ready', status: isUnknown ? 'Unknown' : 'True' }];
      if (this.#secondsOf(name, 'deleted') >= 0) this.#nodes.remove({ metadata });
      else this.#nodes.put({ metadata, spec: { taints }, status: { conditions, allocatable: { [gpu]: '1' } } });
    }
    for (const pod of this.pods.list()) {
      const { name, deletionTimestamp } = pod.metadata;
      const unknownSeconds = this.#secondsOf(pod.spec.nodeName, 'off', 'apiCut') - seconds.untilUnknown;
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

  /** Like the real scheduler, it does not mention a volume while the nodes are full. */
  #place({ metadata: { name, deletionTimestamp }, spec, status }: Pod): void {
    if (deletionTimestamp !== undefined) return;
    const used = this.pods.list().flatMap((pod) => (hasEnded(pod) ? [] : pod.spec.nodeName));
    const suitable = this.#nodes.list().filter((node) => capacityFor(spec, node) > 0);
    const free = suitable.find(({ metadata }) => !used.includes(metadata.name));
    if (free !== undefined) {
      spec.nodeName = free.metadata.name;
      return this.schedule(name);
    }
    const isTainted = this.#nodes.list().some((node) => node.spec?.taints?.length);
    const message = `${isTainted ? '1 node(s) had untolerated taint(s), ' : ''}${suitable.length} Insufficient ${gpu}.`;
    if (status?.conditions?.[0]?.message !== message) this.schedule(name, { reason: 'Unschedulable', message });
  }

  #runKubelet(pod: Pod): void {
    const { name, deletionTimestamp } = pod.metadata;
    const { nodeName } = pod.spec;
    if (nodeName === undefined || this.#secondsOf(nodeName, 'off', 'deleted', 'apiCut') >= 0) return;
    const process = this.#processes.get(name);
    if (process?.exitCode !== undefined && !hasEnded(pod)) return this.terminate(name, process.exitCode);
    if (deletionTimestamp !== undefined) {
      if (process !== undefined && process.exitCode === undefined) process.exitCode = exitCodes.terminated;
      else if (!pod.metadata.finalizers?.length) this.remove(name);
      return;
    }
    if (hasEnded(pod)) return;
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
      const isNewRank0 = process.index === 0 && process.leader === undefined && process.lostPeer === undefined;
      if (isNewRank0 && !this.#hasNetwork(process)) {
        if (process.ageSeconds >= seconds.storageRetries) process.exitCode = exitCodes.storage;
        continue;
      }
      for (const peer of this.#calledBy(process)) {
        if (peer.attempt >= process.attempt || !this.#areConnected(process, peer)) continue;
        const rejoined = { leader: undefined, lostPeer: undefined, isTraining: false, completeSeconds: 0 };
        Object.assign(peer, { ...rejoined, attempt: process.attempt });
      }
      const rank0 = live.find(({ index, attempt }) => index === 0 && attempt === process.attempt);
      if (rank0 && !rank0.lostPeer && this.#areConnected(process, rank0)) process.leader ??= rank0;
    }
    for (const [leader, members] of Map.groupBy(this.#processes.values(), (each) => each.leader))
      if (leader !== undefined)
        this.#runGroup(
          leader,
          members.filter(({ attempt }) => attempt === leader.attempt),
        );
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
    const testimonies = reportSource.workers.map(({ pod }): Testimony => {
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
      return { pod, attempt: process.attempt, lostPeer: process.lostPeer, reachability };
    });
    const { uid, attempt } = reportSource;
    this.poll = { uid, attempt, testimonies };
    if (!this.#processes.get(testimonies[0]!.pod)?.isTraining) return;
    // The step stays, since each change costs a reconcile.
    const timeToFirstStep = { loading: this.startSeconds };
    this.report = { job: { uid, attempt }, step: 1, totalSteps: 100_000, engine: 'xla', timeToFirstStep };
  }
}
