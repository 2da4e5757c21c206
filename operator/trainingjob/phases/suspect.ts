/**
 * Finds a worker that has lost contact with its peers, although its pod has not failed. Both ends of a broken
 * connection blame each other, so the reports of several workers are compared. See
 * docs/design/node-failures.md.
 */
import { publishedPort } from '@hayate/crds/host-ports.ts';
import type { Pod } from '../../kube/core.ts';
import { isTrue } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import { type PendingFailure, podTermination, withoutBlame } from '../failure/diagnosis.ts';
import { nodeLossDetectionMs } from '../failure/lost-nodes.ts';
import type { PollAnswer } from '../failure/poll-answers.ts';
import type { Observed } from '../observe.ts';
import { attemptOf, hasStarted, indexOf, workerStatus } from '../worker-pod.ts';

/** The time allowed for a worker to exit or become ready, and for the kubelet to update the pod's status. */
export const kubeletDelayMs = 10_000;
const dnsCacheMs = 30_000;

/** A report that the worker `from` has no contact with the worker `to`. */
interface UnreachableReport {
  from: Pod;
  to: Pod;
  message: string;
  /** The rank that `from` has lost. Set only if the two workers had been connected. */
  lostRank?: number;
}

export function controlAddressOf(pod: Pod, job: Job): string {
  const ip = pod.status?.podIP ?? '';
  return `${ip.includes(':') ? `[${ip}]` : ip}:${publishedPort(pod, job.spec.communication.port)}`;
}

/** Finds an unreachable worker. Returns how long to wait for the worker, and the failure to record after that. */
export function unresponsiveWorker(observed: Observed, job: Job, members: readonly Pod[]): PendingFailure | undefined {
  const { nowMs, timeLeft } = observed;
  const pollAnswerOf = (pod: Pod) => observed.pollAnswers.find((each) => each.pod === pod.metadata.name);
  const losses = lossesOfPeers(observed, job, members, pollAnswerOf);
  const unreachableReports = losses.length > 0 ? losses : failedCalls(observed, job, members, pollAnswerOf);
  if (unreachableReports.length === 0) return silentGroup(observed, job, members);

  const { pod, isCertain } = suspectOf(unreachableReports, pollAnswerOf);
  const against = unreachableReports.find(({ to }) => to === pod);
  const { message } = against ?? unreachableReports.find(({ from }) => from === pod)!;
  const reason = losses.length > 0 ? 'Unresponsive' : 'Unreachable';
  const explained = isCertain ? message : `${message}; the workers accuse each other, so no node is blamed`;
  const blamed = {
    ...podTermination(pod, 'unresponsive', reason, explained, nowMs),
    ...(against?.lostRank !== undefined && { rank: against.lostRank }),
  };
  const termination = isCertain ? blamed : withoutBlame(blamed);
  // Give workers at least the heartbeat timeout to connect, and enough time for a cached DNS answer to expire.
  const connectMs = Math.max(dnsCacheMs, 1000 * job.spec.communication.heartbeatTimeoutSeconds) + kubeletDelayMs;
  const leftMs =
    losses.length > 0 ? timeLeft('unresponsive', kubeletDelayMs) : timeLeft(`reach ${pod.metadata.name}`, connectMs);
  return { termination, leftMs };
}

/**
 * Detects a group that has stopped training while no worker answers the operator, as when all of its nodes have lost
 * the pod network. The kubelets still report that the workers are not ready.
 */
function silentGroup({ status, pollAnswers, nowMs, timeLeft }: Observed, job: Job, members: readonly Pod[]) {
  const isSilent = pollAnswers.length > 0 && pollAnswers.every((each) => each.isSilent);
  const isUnready = (pod: Pod) => workerStatus(pod)?.state?.running !== undefined && !workerStatus(pod)?.ready;
  const pod = members.findLast(isUnready);
  if (!isTrue(status, 'Running') || !isSilent || pod === undefined) return undefined;
  const message = `it is not ready, and no worker answers the operator; ${advice}`;
  const termination = withoutBlame(podTermination(pod, 'unresponsive', 'Unreachable', message, nowMs));
  const silenceMs = Math.max(nodeLossDetectionMs, 1000 * job.spec.communication.heartbeatTimeoutSeconds);
  return { termination, leftMs: timeLeft('silent group', silenceMs) };
}

type PollAnswerOf = (pod: Pod) => PollAnswer | undefined;

function lossesOfPeers({ status }: Observed, job: Job, members: readonly Pod[], pollAnswerOf: PollAnswerOf) {
  return members.flatMap((from): UnreachableReport[] => {
    const { lostPeer, attempt } = pollAnswerOf(from) ?? {};
    if (lostPeer === undefined || attempt !== status.attempt) return [];
    const to = members.find((pod) => indexOf(pod) === Math.floor(lostPeer.rank / job.spec.workers.processesPerWorker));
    return to === undefined ? [] : [{ from, to, message: lostPeer.message, lostRank: lostPeer.rank }];
  });
}

/** Returns a report for each started peer that a worker has tried to connect to but has never reached. */
function failedCalls(
  { status }: Observed,
  job: Job,
  members: readonly Pod[],
  pollAnswerOf: PollAnswerOf,
): UnreachableReport[] {
  const started = members.filter(hasStarted);
  const podsAt = (addresses: readonly string[]) => {
    const listed = new Set(addresses);
    return started.filter((pod) => listed.has(controlAddressOf(pod, job)));
  };
  const calls = started.flatMap((from): UnreachableReport[] => {
    const { reachability, attempt } = pollAnswerOf(from) ?? {};
    if (reachability === undefined || attempt !== status.attempt) return [];
    const unreached = podsAt(reachability.unreached);
    const message = describeCalls(from, unreached, podsAt(reachability.reached));
    return unreached.map((to) => ({ from, to, message }));
  });
  // A worker kept from the previous attempt does not connect to the new workers, but waits for them to connect. It may
  // be slow to accept, so a missing connection does not prove a fault. Report a new worker as unreachable only if that
  // worker does not answer the operator's polls, or itself reports that it cannot connect.
  const waiting = started.filter((pod) => (pollAnswerOf(pod)?.attempt ?? Infinity) < (status.attempt ?? 0));
  const replacements = started.filter((pod) => attemptOf(pod) === status.attempt);
  const missedCalls = waiting.flatMap((from) =>
    replacements
      .filter((to) => pollAnswerOf(to)?.isSilent || calls.some((call) => call.from === to && call.to === from))
      .map((to) => ({ from, to, message: `it has started, but has not reached ${from.metadata.name}; ${advice}` })),
  );
  return [...calls, ...missedCalls];
}

const advice = 'check the pod network of the nodes, and that no NetworkPolicy separates the workers';

function describeCalls(from: Pod, unreached: readonly Pod[], reached: readonly Pod[]): string {
  const names = (pods: readonly Pod[]) => pods.map(({ metadata }) => metadata.name).join(', ');
  const contrast = reached.length === 0 ? '' : `, but reaches ${names(reached)}`;
  return `${from.metadata.name} cannot reach ${names(unreached)}${contrast}; ${advice}`;
}

/**
 * Picks the worker that is most likely at fault. In a tie, picks the higher rank. This avoids blaming rank 0, which has
 * the checkpoint volume.
 */
function suspectOf(
  unreachableReports: readonly UnreachableReport[],
  pollAnswerOf: PollAnswerOf,
): { pod: Pod; isCertain: boolean } {
  const reportsBy = Map.groupBy(unreachableReports, ({ from }) => from);
  const reportsAbout = Map.groupBy(unreachableReports, ({ to }) => to);
  const evidenceAgainst = (pod: Pod) => {
    const { isSilent = false, reachability } = pollAnswerOf(pod) ?? {};
    const disputes = [...(reportsBy.get(pod) ?? []), ...(reportsAbout.get(pod) ?? [])];
    const opponents = disputes.map(({ from, to }) => (from === pod ? to : from));
    // Each peer that cannot reach `pod`, or that `pod` cannot reach, is one vote against `pod`. Peers that share a node
    // other than `pod`'s get only one vote together, because their own node may be at fault.
    const votes = opponents.map(({ spec, metadata }) =>
      spec.nodeName === pod.spec.nodeName ? metadata.name : spec.nodeName,
    );
    const reachesNobody = !reachability?.reached.length;
    const isUncontested = !reportsBy.has(pod);
    return [Number(isSilent), new Set(votes).size, Number(reachesNobody), Number(isUncontested)];
  };
  const candidates = [...new Set(unreachableReports.flatMap(({ from, to }) => [from, to]))].map((pod) => ({
    pod,
    evidence: evidenceAgainst(pod),
  }));
  type Candidate = (typeof candidates)[number];
  const compare = (a: Candidate, b: Candidate) =>
    b.evidence.map((each, at) => each - a.evidence[at]!).find((difference) => difference !== 0) ?? 0;
  const [first, second] = candidates.sort((a, b) => compare(a, b) || indexOf(b.pod) - indexOf(a.pod));
  const isTied = second !== undefined && compare(first!, second) === 0;
  return { pod: first!.pod, isCertain: !isTied || pollAnswerOf(first!.pod)?.isSilent === true };
}
