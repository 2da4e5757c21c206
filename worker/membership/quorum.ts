import { type FailureClass, isFailure } from '@hayate/crds/exit-codes.ts';
import { describeSlowest, type GroupStartup, startupPhases } from '@hayate/crds/worker-report.ts';
import type { LinkConstants } from '../communication/types.ts';
import { rankNames } from '../format.ts';
import { blame, linkCheckMs, mayBeNetworkFailure } from './blame.ts';
import type { CoordinatorMessage, MemberMessage } from './channel.ts';
import type { Abort, Done, Hello, LinkReport, PeerInfo, RankStartup, Ready, Rejection } from './generated/control.ts';
import { describeBuilds, findPeerMismatch } from './mismatch.ts';

/*
 * The state machine for rendezvous and failure detection in one attempt of a job.
 *
 * Rank 0 holds the state. The function `transition` maps an event to the next state and the messages to send. Each
 * phase is a barrier: once every rank has sent its message, rank 0 broadcasts the response.
 *
 *   phase         every rank sends                    rank 0 broadcasts
 *   joining       hello, peerInfo (its device)        table: the endpoints of all ranks
 *   calibrating   constants (its link measurements)   constants: the merged values for planning
 *   preparing     ready (plan and state digests)      start: the ranks that must fetch rank 0's state
 *   training      heartbeats, done (weights digest)   completed
 *
 * If a rank requests a stop during training, rank 0 broadcasts prepareStop. Every rank answers with the step that it is
 * running, and rank 0 broadcasts the highest of these steps as the last one. See step/stop-gate.ts.
 *
 * Synchronous training needs every rank. If a rank fails, misses heartbeats or differs from rank 0, the attempt aborts
 * and that rank is blamed. The operator then starts the next attempt, which rejects ranks with an older attempt number.
 *
 * If the network may have caused a failure, the abort waits in the phase `diagnosing` until every rank has checked its
 * links, or for a few seconds at most. See blame.ts.
 *
 * This is not a consensus protocol. As with torch.distributed's TCPStore, rank 0 is the single authority, and the
 * attempt ends if rank 0 is lost. Each rank sends four messages at startup, then only heartbeats.
 */

/** The version of the control messages. Rank 0 rejects a rank that has another version. */
export const protocolVersion = 20;

/**
 * The time between heartbeats, in both directions. Every heartbeat costs rank 0 CPU time, so larger groups use a longer
 * interval. It is 200 ms for up to 100 ranks and 2 s for 1,000 or more, but always well below the timeout.
 */
export function heartbeatIntervalMs(worldSize: number, timeoutMs: number): number {
  return Math.max(200, Math.min(2 * worldSize, 2000, timeoutMs / 5));
}

/** Settings of an attempt, with the build and the node of rank 0. Timestamps use one monotonic clock. */
export interface Group extends Pick<Hello, 'build' | 'node'> {
  jobUid: string;
  attempt: number;
  worldSize: number;
  /** The time by which all ranks must start training. Whenever a rank makes progress, this deadline is extended. */
  startDeadlineMs: number;
  startupMs: number;
  /** A rank that sends nothing for this long is considered lost. */
  heartbeatTimeoutMs: number;
  mergeConstants: (all: readonly LinkConstants[]) => LinkConstants;
}

/**
 * Rank 0's record of one rank. It is updated in place, because copying all records for every message would take time
 * quadratic in the number of ranks.
 */
interface Joined {
  lastSeenMs: number;
  step: number;
  startup?: RankStartup | undefined;
  peerInfo?: PeerInfo;
  /** Whether the rank has reported a failure. If so, losing its connection is expected, and is not a new failure. */
  hasFailed?: boolean;
  links?: LinkReport;
}

type ByRank<T> = ReadonlyMap<number, T>;

/** A requested stop, with the answers to prepareStop that have arrived. */
interface RequestedStop {
  requestedBy: number;
  runningSteps: ByRank<number>;
}

export type Quorum = { joined: ByRank<Joined> } & (
  | { phase: 'joining' }
  | { phase: 'calibrating'; constants: ByRank<LinkConstants> }
  | { phase: 'preparing'; ready: ByRank<Ready> }
  | { phase: 'training'; done: ByRank<Done>; stop: RequestedStop | undefined }
  | { phase: 'diagnosing'; failure: Abort; deadlineMs: number }
  | { phase: 'completed' }
  | { phase: 'aborted'; abort: Abort }
);

/** The messages that {@link transition} handles as a `message` event, once their sender has joined. */
type LaterMessage = Exclude<MemberMessage, { $case: 'hello' | 'validationReport' | 'warning' | 'gather' }>;

export type QuorumEvent =
  | { kind: 'hello'; hello: Hello }
  | { kind: 'message'; rank: number; message: LaterMessage }
  | { kind: 'lost'; rank: number; message: string }
  /** A periodic timeout check. `waiting` lists ranks that are only waiting for another rank, as in an all-gather. */
  | { kind: 'tick'; waiting?: readonly number[] }
  /** Rank 0's own process was paused for `ms`, so missed heartbeats do not mean that other ranks have failed. */
  | { kind: 'paused'; ms: number };

export type Effect =
  | { kind: 'reject'; rejection: Rejection }
  | { kind: 'welcome'; rank: number }
  | { kind: 'broadcast'; message: CoordinatorMessage };

export interface Transition {
  quorum: Quorum;
  effects: readonly Effect[];
}

export const emptyQuorum: Quorum = { phase: 'joining', joined: new Map() };

/** Computes the next state and the messages to send. It does no IO, and mutates only the {@link Joined} records. */
export function transition(group: Group, quorum: Quorum, event: QuorumEvent, nowMs: number): Transition {
  if (event.kind === 'hello') return hello(group, quorum, event.hello, nowMs);
  if (isTerminal(quorum)) return unchanged(quorum);
  if (event.kind === 'message') record(quorum, event.rank, event.message, nowMs);
  if (quorum.phase === 'diagnosing' && event.kind !== 'paused') return diagnose(group, quorum, event, nowMs);
  switch (event.kind) {
    case 'message':
      return message(group, quorum, event.rank, event.message, nowMs);
    case 'lost':
      return abort(quorum, 'peerLost', event.rank, event.message);
    case 'tick':
      return tick(group, quorum, nowMs, event.waiting);
    case 'paused':
      return paused(group, quorum, event.ms, nowMs);
  }
}

function hello(group: Group, quorum: Quorum, hello: Hello, nowMs: number): Transition {
  const rejection = reject(group, quorum, hello);
  if (rejection !== undefined) return { quorum, effects: [{ kind: 'reject', rejection }] };
  const joined = new Map(quorum.joined).set(hello.rank, { lastSeenMs: nowMs, step: 0 });
  return { quorum: { ...quorum, joined }, effects: [{ kind: 'welcome', rank: hello.rank }] };
}

/** Returns the reason to reject a hello, or undefined to accept it. */
function reject(group: Group, quorum: Quorum, hello: Hello): Rejection | undefined {
  const rejectWith = (reason: string, cause: FailureClass = 'fenced', retry = false) => ({
    class: cause,
    reason,
    retry,
  });
  if (hello.jobUid !== group.jobUid) {
    return rejectWith(`this address belongs to job ${group.jobUid}, not to job ${hello.jobUid}`, 'fenced', true);
  }
  if (hello.attempt < group.attempt) {
    return rejectWith(`attempt ${hello.attempt} is over: attempt ${group.attempt} has replaced it`);
  }
  if (hello.attempt > group.attempt) {
    return rejectWith(`rank 0 is still in attempt ${group.attempt}, before attempt ${hello.attempt}`, 'fenced', true);
  }
  if (hello.build !== group.build) return rejectWith(describeBuilds(hello, group), 'configuration');
  if (hello.protocolVersion !== protocolVersion) {
    const reason = `rank ${hello.rank} speaks version ${hello.protocolVersion} of the control protocol, rank 0 version ${protocolVersion}; run one version of the worker in all pods`;
    return rejectWith(reason, 'configuration');
  }
  if (hello.worldSize !== group.worldSize || hello.rank >= group.worldSize) {
    return rejectWith(
      `rank ${hello.rank} of ${hello.worldSize} does not fit a group of ${group.worldSize}`,
      'configuration',
    );
  }
  if (quorum.phase === 'aborted') return rejectWith(`the attempt has ended: ${quorum.abort.message}`, 'peerLost');
  if (!quorum.joined.has(hello.rank)) return undefined;
  return rejectWith(`rank ${hello.rank} has joined already, as another process or over another connection`);
}

function record({ joined }: Quorum, rank: number, { $case: kind, value }: LaterMessage, nowMs: number): void {
  const known = joined.get(rank);
  if (known === undefined) return;
  known.lastSeenMs = nowMs;
  if (kind === 'heartbeat') known.step = value.step;
  if (kind === 'heartbeat') known.startup = value.startup;
  if (kind === 'abort') known.hasFailed = true;
  if (kind === 'linkReport') known.links = value;
}

/** Handles a message from a rank. A message that belongs to another phase is late or duplicated, and is ignored. */
function message(
  group: Group,
  quorum: Quorum,
  rank: number,
  { $case: kind, value }: LaterMessage,
  nowMs: number,
): Transition {
  if (!quorum.joined.has(rank)) return unchanged(quorum);
  if (kind === 'abort') return failed(group, quorum, rank, value, nowMs);
  if (kind === 'stopRequest') return stopRequest(quorum, rank);
  if (kind === 'stopPrepared' && quorum.phase === 'training')
    return stopPrepared(group, quorum, rank, value.runningStep);
  if (kind === 'peerInfo' && quorum.phase === 'joining') return peerInfo(group, quorum, rank, value);
  if (kind === 'constants' && quorum.phase === 'calibrating') return constants(group, quorum, rank, value);
  if (kind === 'ready' && quorum.phase === 'preparing') return ready(group, quorum, rank, value);
  if (kind === 'done' && quorum.phase === 'training') return done(group, quorum, rank, value);
  return unchanged(quorum);
}

function peerInfo(group: Group, quorum: Quorum, rank: number, received: PeerInfo): Transition {
  const { joined } = quorum;
  joined.get(rank)!.peerInfo ??= received;
  const members = ranks(group).flatMap((r) => joined.get(r)?.peerInfo ?? []);
  if (members.length < group.worldSize) return unchanged({ phase: 'joining', joined });
  const problem = findPeerMismatch(members);
  if (problem !== undefined) return abort(quorum, 'configuration', problem.blamedRank, problem.message);
  return advance({ phase: 'calibrating', joined, constants: new Map() }, { $case: 'table', value: { members } });
}

function constants(
  group: Group,
  quorum: Quorum & { phase: 'calibrating' },
  rank: number,
  measured: LinkConstants,
): Transition {
  const wrong = Object.entries(measured).find(([, value = 0]) => !(value >= 0 && value < Infinity));
  if (wrong !== undefined) return abort(quorum, 'unknown', rank, `rank ${rank} has measured ${wrong.join(' = ')}`);
  const all = withFirst(quorum.constants, rank, measured);
  if (all.size < group.worldSize) return unchanged({ ...quorum, constants: all });
  const value = group.mergeConstants(ranks(group).flatMap((r) => all.get(r) ?? []));
  return advance({ phase: 'preparing', joined: quorum.joined, ready: new Map() }, { $case: 'constants', value });
}

function ready(group: Group, quorum: Quorum & { phase: 'preparing' }, rank: number, received: Ready): Transition {
  const all = withFirst(quorum.ready, rank, received);
  const first = all.get(0);
  if (first === undefined) return unchanged({ ...quorum, ready: all });
  for (const [other, theirs] of all) {
    const difference = firstDifference(first, theirs);
    if (difference === undefined) continue;
    const text = `rank ${other} does not match rank 0: ${difference}`;
    return abort(quorum, 'configuration', other, text);
  }
  if (all.size < group.worldSize) return unchanged({ ...quorum, ready: all });
  const { step, stateDigest, finished, metadata } = first;
  const fetching = ranks(group).filter((r) => all.get(r)?.stateDigest !== stateDigest);
  return advance(
    { phase: 'training', joined: quorum.joined, done: new Map(), stop: undefined },
    { $case: 'start', value: { step, stateDigest, fetching, finished, ...(metadata && { metadata }) } },
  );
}

function firstDifference(first: Ready, other: Ready): string | undefined {
  for (const [i, part] of first.plan.entries()) {
    const theirs = other.plan[i];
    const { name, digest, advice = 'give all workers the same program, parameters and version' } = part;
    if (theirs?.name !== name) return `it has ${theirs?.name ?? 'nothing'} where rank 0 has ${name}; ${advice}`;
    if (theirs.digest === digest || theirs.digest === '' || digest === '') continue;
    const shown = (value: string) => (/^[0-9a-f]{64}$/.test(value) ? value.slice(0, 12) : value);
    return `${name} is ${shown(theirs.digest)} against ${shown(digest)}; ${advice}`;
  }
  return undefined;
}

/** Records a rank's final weights digest. Once all ranks have reported, fails the attempt if the digests differ. */
function done(group: Group, quorum: Quorum & { phase: 'training' }, rank: number, received: Done): Transition {
  const all = withFirst(quorum.done, rank, received);
  if (all.size < group.worldSize) return unchanged({ ...quorum, done: all });
  const first = all.get(0);
  const differing = ranks(group).find((r) => all.get(r)?.weightsDigest !== first?.weightsDigest);
  if (differing !== undefined) {
    const text = `rank ${differing} ended step ${first?.step} with weights that differ from rank 0: it ran another program, or its memory is faulty`;
    return abort(quorum, 'unknown', differing, text);
  }
  return advance({ phase: 'completed', joined: quorum.joined }, { $case: 'completed', value: {} });
}

/** If training has not started, aborts the attempt. During training, asks all ranks to prepare a stop. */
function stopRequest(quorum: Quorum, rank: number): Transition {
  if (quorum.phase !== 'training') {
    return abort(quorum, 'terminated', rank, `rank ${rank} received SIGTERM before training started`);
  }
  if (quorum.stop !== undefined) return unchanged(quorum);
  const stop = { requestedBy: rank, runningSteps: new Map() };
  return advance({ ...quorum, stop }, { $case: 'prepareStop', value: {} });
}

/** Records the step that a rank is running. Once all ranks have answered, tells them to stop after the highest step. */
function stopPrepared(group: Group, quorum: Quorum & { phase: 'training' }, rank: number, step: number): Transition {
  const { stop } = quorum;
  if (stop === undefined || stop.runningSteps.has(rank)) return unchanged(quorum);
  const runningSteps = withFirst(stop.runningSteps, rank, step);
  const next = { ...quorum, stop: { ...stop, runningSteps } };
  if (runningSteps.size < group.worldSize) return unchanged(next);
  const value = { afterStep: Math.max(...runningSteps.values()), requestedBy: stop.requestedBy };
  return advance(next, { $case: 'stop', value });
}

function tick(group: Group, quorum: Quorum, nowMs: number, waiting: readonly number[] = []): Transition {
  const silent = [...quorum.joined].find(
    ([rank, { lastSeenMs }]) => rank !== 0 && nowMs - lastSeenMs > group.heartbeatTimeoutMs,
  );
  if (silent !== undefined) {
    const [rank] = silent;
    return abort(
      quorum,
      'peerLost',
      rank,
      `rank ${rank} was silent for more than ${group.heartbeatTimeoutMs / 1000} s`,
    );
  }
  const late = nowMs > group.startDeadlineMs ? lateRanks(group, quorum, waiting) : undefined;
  if (late === undefined) return unchanged(quorum);
  const limit = `${group.startupMs / 1000} s (limits.startupSeconds)`;
  const text = `${rankNames(late.ranks)} had not ${late.what} after ${limit}; ${describeSlowest(late.slowest)}`;
  return abort(quorum, 'peerLost', late.slowest.slowestRank, text);
}

const phaseOrder = Object.keys(startupPhases);

/**
 * Lists the ranks that delay the startup. The `slowest` field of the result names the rank that is in the earliest
 * startup phase. In a tie, it names the lowest rank.
 * @param waiting ranks that are only waiting for another rank. They are listed only if no other rank is late.
 */
export function lateRanks(
  group: Group,
  quorum: Quorum,
  waiting: readonly number[],
): { ranks: number[]; what: string; slowest: Omit<GroupStartup, 'advances'> } | undefined {
  const missing = missingRanks(group, quorum);
  if (missing === undefined) return undefined;
  const awaited = missing.ranks.filter((rank) => !waiting.includes(rank));
  const late = awaited.length > 0 ? awaited : missing.ranks;
  const phaseOf = (rank: number) => quorum.joined.get(rank)?.startup?.phase ?? 'starting';
  const [slowestRank = 0] = late.toSorted((a, b) => phaseOrder.indexOf(phaseOf(a)) - phaseOrder.indexOf(phaseOf(b)));
  return { ranks: late, what: missing.what, slowest: { slowestRank, phase: phaseOf(slowestRank) } };
}

function paused(group: Group, quorum: Quorum, ms: number, nowMs: number): Transition {
  if (ms > group.heartbeatTimeoutMs && quorum.joined.size > 1) {
    const text = `rank 0 did not run for ${(ms / 1000).toFixed(1)} s, so the other ranks have declared it lost`;
    return abort(quorum, 'fenced', 0, text);
  }
  const joined = new Map([...quorum.joined].map(([rank, known]) => [rank, { ...known, lastSeenMs: nowMs }]));
  return unchanged({ ...quorum, joined });
}

/** Lists the ranks that block the current phase. `what` describes the action that they have not completed. */
function missingRanks(group: Group, quorum: Quorum): { ranks: number[]; what: string } | undefined {
  const without = (known: ByRank<unknown>) => ranks(group).filter((r) => !known.has(r));
  switch (quorum.phase) {
    case 'joining': {
      const absent = without(quorum.joined);
      if (absent.length > 0) return { ranks: absent, what: 'joined' };
      const building = ranks(group).filter((r) => quorum.joined.get(r)?.peerInfo === undefined);
      return { ranks: building, what: 'built the training program' };
    }
    case 'calibrating':
      return { ranks: without(quorum.constants), what: 'finished connecting and calibrating' };
    case 'preparing':
      return { ranks: without(quorum.ready), what: 'finished planning' };
    case 'training':
    case 'diagnosing':
    case 'completed':
    case 'aborted':
      return undefined;
  }
}

/** Aborts the attempt after a rank's failure. If the network may be the cause, first asks all ranks to check links. */
function failed(group: Group, quorum: Quorum, rank: number, failure: Abort, nowMs: number): Transition {
  const { joined } = quorum;
  // If the blamed rank has stopped sending heartbeats, skip the link check. Its silence already explains the failure.
  const silentMs = nowMs - (joined.get(failure.blamedRank ?? rank)?.lastSeenMs ?? nowMs);
  const isSilent = silentMs > 3 * heartbeatIntervalMs(group.worldSize, group.heartbeatTimeoutMs);
  if (isSilent || !mayBeNetworkFailure(failure, rank)) return conclude(group, quorum, failure, nowMs);
  const deadlineMs = nowMs + linkCheckMs.total;
  return advance({ phase: 'diagnosing', joined, failure, deadlineMs }, { $case: 'checkLinks', value: {} });
}

/**
 * Waits for the ranks to report on their network links, then aborts the attempt. If a rank disconnects meanwhile and
 * has not reported a failure, that rank is blamed.
 */
function diagnose(
  group: Group,
  quorum: Quorum & { phase: 'diagnosing' },
  event: QuorumEvent,
  nowMs: number,
): Transition {
  const { joined, failure, deadlineMs } = quorum;
  if (event.kind === 'lost' && !joined.get(event.rank)?.hasFailed)
    return abort(quorum, 'peerLost', event.rank, event.message);
  const isOver = event.kind === 'lost' || nowMs > deadlineMs || joined.values().every(({ links }) => links);
  return isOver ? conclude(group, quorum, failure, nowMs) : unchanged(quorum);
}

function conclude(group: Group, quorum: Quorum, failure: Abort, nowMs: number): Transition {
  const members = [...quorum.joined].map(([rank, { step, links, lastSeenMs, peerInfo }]) => {
    return { rank, node: peerInfo?.node, step, links, isSilent: nowMs - lastSeenMs > group.heartbeatTimeoutMs / 3 };
  });
  const cause = blame(
    failure,
    members.sort((a, b) => a.rank - b.rank),
  );
  return abort(quorum, parseFailureClass(cause.class), cause.blamedRank, cause.message);
}

/** Parses a failure class from the wire. Unrecognized values become `unknown`. */
export function parseFailureClass(className: string): FailureClass {
  return isFailure(className) ? className : 'unknown';
}

function abort({ joined }: Quorum, cause: FailureClass, blamedRank: number | undefined, message: string): Transition {
  const value = { class: cause, blamedRank, message };
  return advance({ phase: 'aborted', joined, abort: value }, { $case: 'abort', value });
}

export function isTerminal({ phase }: Quorum): boolean {
  return phase === 'completed' || phase === 'aborted';
}

const unchanged = (quorum: Quorum): Transition => ({ quorum, effects: [] });
const advance = (quorum: Quorum, message: CoordinatorMessage): Transition => {
  return { quorum, effects: [{ kind: 'broadcast', message }] };
};

/** Returns `known` with `value` added for `rank`. If `rank` already has a value, the first value is kept. */
function withFirst<T>(known: ByRank<T>, rank: number, value: T): ByRank<T> {
  return known.has(rank) ? known : new Map(known).set(rank, value);
}

const ranks = ({ worldSize }: Group): number[] => Array.from({ length: worldSize }, (_, rank) => rank);
