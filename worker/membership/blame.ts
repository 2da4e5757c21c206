/*
 * Finds the rank that caused a failure. If an all-reduce hangs, a rank knows only that it waited, and NCCL does not say
 * for which peer. Rank 0 therefore compares what it knows about all ranks. See docs/design/communication.md.
 */
import { rankNames } from '../format.ts';
import type { Abort, LinkReport } from './generated/control.ts';

/** Timeouts of connection tests. `probe` is for one test, and leaves time to resend a SYN. `total` is for all tests. */
export const linkCheckMs = { probe: 2500, total: 4000 };

export interface Observed {
  rank: number;
  node?: string | undefined;
  /** Number of completed steps. */
  step: number;
  /** Whether the rank's heartbeats are well overdue, although they have not timed out yet. */
  isSilent: boolean;
  /** The result of the rank's network check. Undefined if no check was requested, or if the rank has not answered. */
  links?: LinkReport | undefined;
}

/**
 * Whether a broken network link could have caused the failure that `rank` reports. This is also true if the rank names
 * itself as the lost peer. That happens on CPUs: if rank A times out waiting for rank B, it notifies B, and B then
 * reports itself as lost.
 */
export function mayBeNetworkFailure({ class: cause, blamedRank }: Abort, rank: number): boolean {
  if (cause === 'peerLost') return blamedRank === undefined || blamedRank === rank;
  return cause === 'allReduceTimeout' || cause === 'networkFailed';
}

/** Finds the root cause of an attempt's first failure. `members` must be sorted by rank. */
export function blame(failure: Abort, members: readonly Observed[]): Abort {
  const { class: cause, blamedRank, message } = failure;
  const fault = downAdapter(members) ?? cutLink(members);
  if (fault !== undefined)
    return { ...fault, class: 'networkFailed', message: `${fault.message}. The first error was: ${message}` };
  if (blamedRank !== undefined || cause === 'peerLost') return failure;
  // If a rank's heartbeats are overdue, blame that rank. Its node is probably lost, and the all-reduce has merely
  // failed before the heartbeat timeout expired.
  const silent = members.find(({ isSilent }) => isSilent)?.rank;
  if (silent !== undefined && (cause === 'networkFailed' || cause === 'allReduceTimeout')) {
    const text = `rank ${silent} has stopped sending heartbeats, and ${message}`;
    return { class: 'peerLost', blamedRank: silent, message: text };
  }
  if (cause === 'networkFailed') return failure;
  // Blame a rank that has completed fewer steps. Either the other ranks are waiting for it, or it hit a NaN first.
  const maxStep = Math.max(...members.map(({ step }) => step));
  const behind = members.filter(({ step }) => step < maxStep).map(({ rank }) => rank);
  if (behind.length === 0) return withAbsentRank(failure, members);
  const late = `${rankNames(behind)} had not finished step ${maxStep}, which others had`;
  return { class: cause, blamedRank: behind[0], message: `${late}: ${message}` };
}

/** Blames a rank that others wait for within a step. Sharded ranks meet in each pass, so their steps do not differ. */
function withAbsentRank(failure: Abort, members: readonly Observed[]): Abort {
  const isAnyWaiting = members.some(({ links }) => links?.waitsInCollective === true);
  const absent = members.filter(({ links }) => links?.waitsInCollective === false).map(({ rank }) => rank);
  if (failure.class !== 'allReduceTimeout' || !isAnyWaiting || absent.length === 0) return failure;
  const late = `${rankNames(absent)} had not reached the collective in which others waited`;
  return { class: failure.class, blamedRank: absent[0], message: `${late}: ${failure.message}` };
}

type Fault = Omit<Abort, 'class'>;

const advice = 'check the adapters, cables, switch ports and firewalls';

/** Identifies a rank's node. If the node is unknown, the rank counts as a node of its own. */
const nodeOf = ({ rank, node }: Observed) => node ?? rank;

function downAdapter(members: readonly Observed[]): Fault | undefined {
  const affected = members.filter(({ links }) => links !== undefined && links.downAdapters.length > 0);
  const [first] = affected;
  if (first === undefined) return undefined;
  const names = [...new Set(affected.flatMap(({ links }) => links!.downAdapters))].join(', ');
  const nodes = new Set(affected.map(nodeOf)).size;
  if (nodes > 1) {
    const ranks = rankNames(affected.map(({ rank }) => rank));
    return { message: `the ports of ${names} have gone down on ${nodes} nodes, at ${ranks}; check their switches` };
  }
  const message = `the port of ${names} on the node of rank ${first.rank} has gone down; check its cable and switch`;
  return { blamedRank: first.rank, message };
}

/**
 * Finds the node whose network link is cut. A failed connection test (probe) does not show which side is at fault. So a
 * node is blamed only if it is the only node that all failed probes have in common. That needs at least three nodes.
 */
function cutLink(members: readonly Observed[]): Fault | undefined {
  // If a node sent no test results, assume that it is down rather than cut off, and ignore failed probes to that node.
  const alive = new Map(members.filter(({ links }) => links !== undefined).map((each) => [each.rank, nodeOf(each)]));
  const probes = members
    .flatMap(({ rank: from, links }) => links?.unreachable.map(({ rank: to, host }) => ({ from, to, host })) ?? [])
    .filter(({ to }) => alive.has(to));
  const [first] = probes;
  if (first === undefined) return undefined;
  const common = [first.from, first.to].filter((rank) =>
    probes.every(({ from, to }) => [alive.get(from), alive.get(to)].includes(alive.get(rank))),
  );
  const listed = probes.slice(0, 4).map(({ from, to, host }) => `rank ${from} cannot reach rank ${to} at ${host}`);
  const evidence = `${listed.join(', ')}${probes.length > 4 ? ` and ${probes.length - 4} more` : ''}; ${advice}`;
  if (common.length === 1)
    return { blamedRank: common[0], message: `the node of rank ${common[0]} is cut off: ${evidence}` };
  const ends = [...new Set(probes.flatMap(({ from, to }) => [from, to]))].sort((a, b) => a - b);
  return { message: `the network is cut between the nodes of ${rankNames(ends)}: ${evidence}` };
}
