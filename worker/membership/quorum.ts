import { type FailureClass, isFailure } from '@hayate/crds/exit-codes.ts';
import type { LinkConstants } from '../communication/types.ts';
import { rankNames } from '../format.ts';
import type { CoordinatorMessage, MemberMessage } from './channel.ts';
import type { Abort, Done, Hello, Introduction, Ready, Refusal, Stop } from './generated/control.ts';
import { mismatch } from './mismatch.ts';

/*
 * How the ranks of an attempt become a group, and how the group ends.
 *
 * Rank 0 coordinates. It holds one state, the quorum, and one pure function changes it: `transition` takes an event and returns the next
 * state and the messages to send. The group passes through phases. Each ends when every rank has sent its part, and rank 0 then answers all:
 *
 *   phase         every rank sends                     rank 0 answers
 *   gathering     hello, introduction (its device)     table: how to reach all ranks
 *   calibrating   constants (its links, measured)      constants: what all use for their plans
 *   preparing     ready (digests of plan and state)    start: who must fetch rank 0's state first
 *   training      heartbeats; done (digest of weights) dismissed
 *
 * A group is complete or it is nothing: a synchronous step needs every rank. So the first rank that fails, is silent for `deadMs`, or
 * differs from rank 0 aborts the attempt for all, and the abort names that rank. The operator then starts the next attempt. Messages of an
 * older attempt are refused by its number.
 *
 * This is no consensus protocol such as Raft: rank 0 decides alone, and if it is lost, every member ends by itself. The meeting works as in
 * torch.distributed, where rank 0 serves the store at which all ranks meet. Cost: four messages from each rank, then a heartbeat every 200 ms.
 */

/** Version of the control messages; both ends must have the same. */
export const protocolVersion = 6;

/** What does not change while an attempt lives. Times are of one monotonic clock. */
export interface Group {
  jobUid: string;
  attempt: number;
  worldSize: number;
  /** All ranks must be training by this time. */
  startByMs: number;
  startupMs: number;
  /** A rank that was silent for so long is lost. */
  deadMs: number;
  mergeConstants: (all: readonly LinkConstants[]) => LinkConstants;
}

/** What rank 0 knows of a rank that has joined. */
interface Joined {
  heardMs: number;
  /** Steps done. */
  step: number;
  introduction?: Introduction;
}

type ByRank<T> = ReadonlyMap<number, T>;

/** Where an attempt stands. */
export type Quorum = { joined: ByRank<Joined> } & (
  | { phase: 'gathering' }
  | { phase: 'calibrating'; constants: ByRank<LinkConstants> }
  | { phase: 'preparing'; ready: ByRank<Ready> }
  | { phase: 'training'; done: ByRank<Done>; stop: Stop | undefined }
  | { phase: 'dismissed' }
  | { phase: 'aborted'; abort: Abort }
);

/** Messages that change the quorum after the hello. */
type LaterMessage = Exclude<MemberMessage, { $case: 'hello' | 'stopRequest' | 'measured' }>;

export type QuorumEvent =
  | { kind: 'hello'; hello: Hello }
  | { kind: 'message'; rank: number; message: LaterMessage }
  /** A rank asks to end. No rank can have passed step `afterStep` when it hears of this. */
  | { kind: 'stopRequest'; rank: number; afterStep: number }
  | { kind: 'lost'; rank: number; message: string }
  | { kind: 'tick' }
  /** Rank 0 itself has not run for a while, so it cannot say who was silent. */
  | { kind: 'slept'; ms: number };

export type Effect =
  | { kind: 'refuse'; refusal: Refusal }
  | { kind: 'welcome'; rank: number }
  | { kind: 'broadcast'; message: CoordinatorMessage };

export interface Transition {
  quorum: Quorum;
  effects: readonly Effect[];
}

export const emptyQuorum: Quorum = { phase: 'gathering', joined: new Map() };

/** The only way a quorum changes. */
export function transition(group: Group, quorum: Quorum, event: QuorumEvent, nowMs: number): Transition {
  if (event.kind === 'hello') return hello(group, quorum, event.hello, nowMs);
  if (isOver(quorum)) return same(quorum);
  switch (event.kind) {
    case 'message':
      return message(group, withRank(quorum, event.rank, { heardMs: nowMs }), event.rank, event.message);
    case 'stopRequest':
      return stopRequest(quorum, event.rank, event.afterStep);
    case 'lost':
      return abort(quorum, 'peerLost', event.rank, event.message);
    case 'tick':
      return tick(group, quorum, nowMs);
    case 'slept':
      return slept(group, quorum, event.ms, nowMs);
  }
}

function hello(group: Group, quorum: Quorum, hello: Hello, nowMs: number): Transition {
  const refusal = refuse(group, quorum, hello);
  if (refusal !== undefined) return { quorum, effects: [{ kind: 'refuse', refusal }] };
  const joined = new Map(quorum.joined).set(hello.rank, { heardMs: nowMs, step: 0 });
  return { quorum: { ...quorum, joined }, effects: [{ kind: 'welcome', rank: hello.rank }] };
}

/** Why a rank may not join; undefined if it may. */
function refuse(group: Group, quorum: Quorum, hello: Hello): Refusal | undefined {
  const no = (reason: string, cause: FailureClass = 'fenced', retry = false) => ({ class: cause, reason, retry });
  if (hello.jobUid !== group.jobUid) {
    return no(`this address belongs to job ${group.jobUid}, not to job ${hello.jobUid}`, 'fenced', true);
  }
  if (hello.attempt < group.attempt) {
    return no(`attempt ${hello.attempt} is over: attempt ${group.attempt} has taken its place`);
  }
  if (hello.attempt > group.attempt) {
    return no(`rank 0 is still of attempt ${group.attempt}, before attempt ${hello.attempt}`, 'fenced', true);
  }
  if (hello.protocolVersion !== protocolVersion) {
    const reason = `rank ${hello.rank} speaks version ${hello.protocolVersion} of the control protocol, rank 0 version ${protocolVersion}; run one version of the worker in all pods`;
    return no(reason, 'configuration');
  }
  if (hello.worldSize !== group.worldSize || hello.rank >= group.worldSize) {
    return no(`rank ${hello.rank} of ${hello.worldSize} does not fit a group of ${group.worldSize}`, 'configuration');
  }
  if (quorum.phase === 'aborted') return no(`the attempt has ended: ${quorum.abort.message}`, 'peerLost');
  if (!quorum.joined.has(hello.rank)) return undefined;
  return no(`rank ${hello.rank} has joined already, as another process or over another connection`);
}

/** Messages that belong to another phase have come late or twice, and change nothing. */
function message(group: Group, quorum: Quorum, rank: number, { $case: kind, value }: LaterMessage): Transition {
  if (!quorum.joined.has(rank)) return same(quorum);
  if (kind === 'heartbeat') return same(withRank(quorum, rank, { step: value.step }));
  if (kind === 'abort') return blame(quorum, value);
  if (kind === 'introduction' && quorum.phase === 'gathering') return introduction(group, quorum, rank, value);
  if (kind === 'constants' && quorum.phase === 'calibrating') return constants(group, quorum, rank, value);
  if (kind === 'ready' && quorum.phase === 'preparing') return ready(group, quorum, rank, value);
  if (kind === 'done' && quorum.phase === 'training') return done(group, quorum, rank, value);
  return same(quorum);
}

function introduction(group: Group, quorum: Quorum, rank: number, own: Introduction): Transition {
  const { joined } = quorum.joined.get(rank)?.introduction ? quorum : withRank(quorum, rank, { introduction: own });
  const members = ranks(group).flatMap((r) => joined.get(r)?.introduction ?? []);
  if (members.length < group.worldSize) return same({ phase: 'gathering', joined });
  const problem = mismatch(members);
  if (problem !== undefined) return abort(quorum, 'configuration', problem.blamedRank, problem.message);
  return to({ phase: 'calibrating', joined, constants: new Map() }, { $case: 'table', value: { members } });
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
  if (all.size < group.worldSize) return same({ ...quorum, constants: all });
  const value = group.mergeConstants(ranks(group).flatMap((r) => all.get(r) ?? []));
  return to({ phase: 'preparing', joined: quorum.joined, ready: new Map() }, { $case: 'constants', value });
}

function ready(group: Group, quorum: Quorum & { phase: 'preparing' }, rank: number, own: Ready): Transition {
  const all = withFirst(quorum.ready, rank, own);
  const first = all.get(0);
  if (first === undefined) return same({ ...quorum, ready: all });
  for (const [other, theirs] of all) {
    const difference = firstDifference(first, theirs);
    if (difference === undefined) continue;
    const text = `rank ${other} would not run what rank 0 runs: ${difference}; give all workers the same program, parameters and version`;
    return abort(quorum, 'configuration', other, text);
  }
  if (all.size < group.worldSize) return same({ ...quorum, ready: all });
  const { step, stateDigest, finished } = first;
  const fetching = ranks(group).filter((r) => all.get(r)?.stateDigest !== stateDigest);
  return to(
    { phase: 'training', joined: quorum.joined, done: new Map(), stop: undefined },
    { $case: 'start', value: { step, stateDigest, fetching, finished } },
  );
}

function firstDifference(first: Ready, other: Ready): string | undefined {
  for (const [i, part] of first.plan.entries()) {
    const theirs = other.plan[i];
    if (theirs?.name !== part.name) return `it has ${theirs?.name ?? 'nothing'} where rank 0 has ${part.name}`;
    if (theirs.digest !== part.digest) {
      return `${part.name} is ${theirs.digest.slice(0, 12)} against ${part.digest.slice(0, 12)}`;
    }
  }
  return undefined;
}

/** Ranks that end with different weights have not trained one network: that is never a success. */
function done(group: Group, quorum: Quorum & { phase: 'training' }, rank: number, own: Done): Transition {
  const all = withFirst(quorum.done, rank, own);
  if (all.size < group.worldSize) return same({ ...quorum, done: all });
  const first = all.get(0);
  const differing = ranks(group).find((r) => all.get(r)?.weightsDigest !== first?.weightsDigest);
  if (differing !== undefined) {
    const text = `rank ${differing} ended step ${first?.step} with other weights than rank 0: it ran another program, or its memory is faulty`;
    return abort(quorum, 'unknown', differing, text);
  }
  return to({ phase: 'dismissed', joined: quorum.joined }, { $case: 'dismissed', value: {} });
}

/** Before training there is nothing to finish: the attempt ends at once. Later all ranks end after the same step. */
function stopRequest(quorum: Quorum, rank: number, afterStep: number): Transition {
  if (quorum.phase !== 'training') {
    return abort(quorum, 'terminated', rank, `rank ${rank} was asked to end before training began`);
  }
  if (quorum.stop !== undefined) return same(quorum);
  const stop = { afterStep, requestedBy: rank };
  return to({ ...quorum, stop }, { $case: 'stop', value: stop });
}

function tick(group: Group, quorum: Quorum, nowMs: number): Transition {
  const silent = [...quorum.joined].find(([rank, { heardMs }]) => rank !== 0 && nowMs - heardMs > group.deadMs);
  if (silent !== undefined) {
    const [rank] = silent;
    return abort(quorum, 'peerLost', rank, `rank ${rank} was silent for more than ${group.deadMs / 1000} s`);
  }
  const missing = nowMs > group.startByMs ? missingRanks(group, quorum) : undefined;
  if (missing === undefined) return same(quorum);
  const text = `${rankNames(missing.ranks)} had not ${missing.what} after ${group.startupMs / 1000} s (limits.startupSeconds)`;
  return abort(quorum, 'peerLost', missing.ranks[0], text);
}

function slept(group: Group, quorum: Quorum, ms: number, nowMs: number): Transition {
  if (ms > group.deadMs && quorum.joined.size > 1) {
    const text = `rank 0 did not run for ${(ms / 1000).toFixed(1)} s, so the other ranks have given it up`;
    return abort(quorum, 'fenced', 0, text);
  }
  const joined = new Map([...quorum.joined].map(([rank, known]) => [rank, { ...known, heardMs: nowMs }]));
  return same({ ...quorum, joined });
}

/** The ranks that a phase waits for, and what they have not done yet. */
function missingRanks(group: Group, quorum: Quorum): { ranks: number[]; what: string } | undefined {
  const without = (known: ByRank<unknown>) => ranks(group).filter((r) => !known.has(r));
  switch (quorum.phase) {
    case 'gathering': {
      const absent = without(quorum.joined);
      if (absent.length > 0) return { ranks: absent, what: 'joined' };
      const building = ranks(group).filter((r) => quorum.joined.get(r)?.introduction === undefined);
      return { ranks: building, what: 'built the training program' };
    }
    case 'calibrating':
      return { ranks: without(quorum.constants), what: 'connected to all others and measured its links' };
    case 'preparing':
      return { ranks: without(quorum.ready), what: 'made its plan' };
    case 'training':
    case 'dismissed':
    case 'aborted':
      return undefined;
  }
}

/**
 * Ends the attempt because a member has failed. A GPU cannot tell which rank it waits for, or whose NaN is in a sum.
 * Then the coordinator blames a rank that has done fewer steps than others: either the others wait for that rank, or a
 * NaN of its own ended that rank a step earlier.
 */
function blame(quorum: Quorum, { class: word, blamedRank, message: text }: Abort): Transition {
  const cause = failureOf(word);
  const most = Math.max(...[...quorum.joined.values()].map(({ step }) => step));
  const behind = [...quorum.joined].filter(([, { step }]) => step < most).map(([rank]) => rank);
  if (blamedRank !== undefined || cause === 'peerLost' || behind.length === 0) {
    return abort(quorum, cause, blamedRank, text);
  }
  const late = `${rankNames(behind)} had not finished step ${most}, which others had`;
  return abort(quorum, cause, Math.min(...behind), `${late}: ${text}`);
}

/** The class of failure that a message names; `unknown` for any word that is none. */
export function failureOf(word: string): FailureClass {
  return isFailure(word) ? word : 'unknown';
}

function abort({ joined }: Quorum, cause: FailureClass, blamedRank: number | undefined, message: string): Transition {
  const value = { class: cause, blamedRank, message };
  return to({ phase: 'aborted', joined, abort: value }, { $case: 'abort', value });
}

/** Dismissed or aborted: nothing changes any more. */
export function isOver({ phase }: Quorum): boolean {
  return phase === 'dismissed' || phase === 'aborted';
}

const same = (quorum: Quorum): Transition => ({ quorum, effects: [] });
const to = (quorum: Quorum, message: CoordinatorMessage): Transition => {
  return { quorum, effects: [{ kind: 'broadcast', message }] };
};

function withRank(quorum: Quorum, rank: number, change: Partial<Joined>): Quorum {
  const known = quorum.joined.get(rank);
  return known === undefined
    ? quorum
    : { ...quorum, joined: new Map(quorum.joined).set(rank, { ...known, ...change }) };
}

/** Only the first message of a rank counts. */
function withFirst<T>(known: ByRank<T>, rank: number, value: T): ByRank<T> {
  return known.has(rank) ? known : new Map(known).set(rank, value);
}

const ranks = ({ worldSize }: Group): number[] => Array.from({ length: worldSize }, (_, rank) => rank);
