/**
 * Probe pods tell a broken node from an outage. If a worker cannot start or cannot reach a service, three probes repeat
 * that step in turn: on a reference node, on the worker's node, and on the reference node again. The worker's node is
 * at fault if only the second probe fails. The job's own pods stay where they are in the meantime.
 */
import { isS3Url } from '@hayate/crds/checkpoint.ts';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import type { Pod } from '../../kube/core.ts';
import { isFinished, isTrue } from '../conditions.ts';
import { type Action, type Plan, withRequeue } from '../decision.ts';
import { type ProbeTest, probePod } from '../desired/auxiliary-pods.ts';
import { type Job, shortDigest } from '../desired/labels.ts';
import { lossOfNode } from '../failure/lost-nodes.ts';
import { hasVanished, isPullError } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { capacityFor, withoutPinnedNode } from '../placement/competition.ts';
import { isActive } from '../placement/membership.ts';
import { hasRun, lacksSandbox, stuckContainer, workerStatus } from '../restart.ts';
import { sandboxProblem } from '../startup.ts';

/** What a worker has failed to do on `node`. */
interface Symptom extends ProbeTest {
  node: string;
  /** Undefined if the worker has exited. */
  pod?: string;
  reason: string;
  message: string;
  /** How long the symptom must last before the first probe. */
  patienceMs: number;
}

/** Most network errors end within this time, so the first probe waits this long. */
const usualPatienceMs = 20_000;
/** While a symptom lasts, the probes are repeated at this interval. containerd gives a stalled pull five minutes. */
const roundMs = { Pull: 420_000, Request: 120_000, Sandbox: 120_000 };
/** The rounds take turns among this many reference nodes, because one of those nodes may be broken too. */
const maxReferenceNodes = 3;
/** A healthy node creates a sandbox within a few seconds. */
const sandboxMs = 30_000;

/** Returns the symptom to probe. Skips avoided nodes: a pod runs on one only because no other node had room. */
function symptomOf(observed: Observed): Symptom | undefined {
  const { job, status, pods, deleting } = observed;
  if (job === undefined || deleting || job.spec.suspend || isFinished(status)) return undefined;
  const symptoms = pods.filter(isActive).flatMap((pod) => symptomOfPod(observed, job, pod) ?? []);
  // A worker exits if a data source does not answer, so this symptom outlasts the worker's pod.
  const { attempt = 0, node, unavailableUrl: target, message = '' } = status.failures?.[0] ?? {};
  const isRestartingAfterOutage = !isTrue(status, 'Running') && (status.attempt ?? 0) <= attempt + 1;
  if (node && target && isRestartingAfterOutage)
    symptoms.push({ node, test: 'Request', target, reason: 'DataSourceUnreachable', message, patienceMs: 0 });
  const onUnavoidedNodes = symptoms.filter((each) => !status.avoidedNodes?.names.includes(each.node));
  // A slow image pull looks like a missing sandbox, so any other symptom comes first.
  return onUnavoidedNodes.find(({ test }) => test !== 'Sandbox') ?? onUnavoidedNodes[0];
}

function symptomOfPod({ status, pollAnswers }: Observed, { spec }: Job, pod: Pod): Symptom | undefined {
  const usual = { node: pod.spec.nodeName!, pod: pod.metadata.name, patienceMs: usualPatienceMs };
  const stuck = stuckContainer(pod);
  if (stuck && isPullError(stuck.reason))
    return { ...usual, ...stuck, test: 'Pull', target: stuck.image, patienceMs: 0 };
  if (lacksSandbox(pod))
    return { ...usual, test: 'Sandbox', target: '', reason: 'NoSandbox', message: sandboxProblem(pod)! };

  const { service, message = '' } = pollAnswers.find((each) => each.pod === pod.metadata.name)?.outage ?? {};
  const request = { ...usual, test: 'Request', reason: `${service}Unreachable`, message } as const;
  const isTraining = isTrue(status, 'Running');
  if (service === 'DNS' && !isTraining) return { ...request, target: 'dns://kubernetes.default.svc' };
  if (service !== 'Storage' || !isS3Url(spec.checkpoint.directory)) return undefined;
  // Moving a job's only worker loses all unsaved steps, so give its node much longer to recover.
  const hasOnlyCopy = isTraining && spec.workers.replicas === 1;
  const patienceMs = hasOnlyCopy ? 1000 * spec.limits.startupSeconds : usualPatienceMs;
  return { ...request, target: spec.checkpoint.directory, patienceMs };
}

/** The state of the probes for one symptom. */
interface Comparison {
  symptom: Symptom;
  /** The probes of this round so far, in their order. The last probe may not exist yet, or have no node to run on. */
  probes: { name: string; node: string | undefined; pod: Pod | undefined }[];
  /** The reference node, once the probes have shown that the node of the symptom is at fault. */
  worksOn?: string | undefined;
  recheckMs: number;
}

/** Returns the state of the probes for the job's symptom, or undefined if the job has no symptom. */
export function compareNodes(observed: Observed): Comparison | undefined {
  const { identity, probes, timeLeft } = observed;
  const symptom = symptomOf(observed);
  if (symptom === undefined) return undefined;
  const key = [identity.uid, symptom.node, symptom.test, symptom.target].join(' ');
  const probingMs = -timeLeft(key, symptom.patienceMs);
  if (probingMs < 0) return { symptom, probes: [], recheckMs: -probingMs };

  const round = Math.floor(probingMs / roundMs[symptom.test]);
  const recheckMs = (round + 1) * roundMs[symptom.test] - probingMs;
  const probeOn = (step: number, node: string | undefined) => {
    const name = `${identity.name}-p${step}-${shortDigest(`${key} ${round}`)}`;
    return { name, node, pod: probes.find(({ metadata }) => metadata.name === name) };
  };
  const candidates = referenceNodes(observed, symptom);
  const before = probeOn(0, candidates[round % candidates.length]);
  if (!hasPassed(before.pod, symptom)) return { symptom, probes: [before], recheckMs };

  const suspect = probeOn(1, symptom.node);
  const failsInMs = suspect.pod ? untilFailureMs(suspect.pod, symptom, observed) : Infinity;
  if (failsInMs > 0) return { symptom, probes: [before, suspect], recheckMs: Math.min(recheckMs, failsInMs) };

  const after = probeOn(2, before.pod?.spec.nodeName);
  const worksOn = hasPassed(after.pod, symptom) ? after.node : undefined;
  return { symptom, probes: [before, suspect, after], worksOn, recheckMs };
}

/** Lists the nodes to compare with. The nodes of running workers come first, because they already have the image. */
function referenceNodes({ pods, nodes }: Observed, symptom: Symptom): string[] {
  const workers = pods.filter(isActive);
  if (workers[0] === undefined) return [];
  const unpinned = withoutPinnedNode(workers[0].spec);
  const ownNodes = new Set(workers.map(({ spec }) => spec.nodeName));
  const isUsable = (name: string) => name !== symptom.node && lossOfNode(nodes, name) === undefined;
  const peers = [...new Set(workers.filter(hasRun).flatMap(({ spec }) => spec.nodeName ?? []))].filter(isUsable);
  const others = (nodes?.list() ?? [])
    .values()
    .filter((node) => !ownNodes.has(node.metadata.name) && capacityFor(unpinned, node) > 0)
    .map(({ metadata }) => metadata.name)
    .filter(isUsable)
    .take(maxReferenceNodes);
  return [...peers.slice(0, maxReferenceNodes - 1), ...others].slice(0, maxReferenceNodes);
}

function hasPassed(probe: Pod | undefined, { test }: Symptom): boolean {
  if (probe === undefined) return false;
  const { running, terminated } = workerStatus(probe)?.state ?? {};
  if (test === 'Request') return terminated?.exitCode === 0;
  // The kubelet creates the sandbox, pulls the image, and only then creates the container. So an error in a later one
  // of these steps shows that the earlier steps have worked.
  const stuck = stuckContainer(probe);
  if (stuck !== undefined) return test === 'Sandbox' || !isPullError(stuck.reason);
  return running !== undefined || (terminated !== undefined && !hasVanished(terminated));
}

/** Returns how long it is until a probe counts as failed. Infinite if nothing points to a failure. */
function untilFailureMs(probe: Pod, { test }: Symptom, { timeLeft }: Observed): number {
  if (test === 'Pull') return isPullError(stuckContainer(probe)?.reason) ? 0 : Infinity;
  // A kubelet also reports a missing sandbox after the pod has ended.
  const isBeforeSandbox = lacksSandbox(probe) && !hasRun(probe) && stuckContainer(probe) === undefined;
  if (isBeforeSandbox) return timeLeft(`sandbox of ${probe.metadata.name}`, sandboxMs);
  return workerStatus(probe)?.state?.terminated?.exitCode === exitCodes.dataUnavailable ? 0 : Infinity;
}

/** Creates the probe that is due, and deletes the probes of earlier rounds and symptoms. */
export function runProbes(observed: Observed, plan: Plan): Plan {
  const comparison = compareNodes(observed);
  const isStale = (probe: Pod) => !comparison?.probes.some(({ pod }) => pod === probe);
  const deletions = observed.probes
    .filter((probe) => isStale(probe) && probe.metadata.deletionTimestamp === undefined)
    .map(({ metadata: { name, uid = '' } }): Action => ({ kind: 'deletePod', name, uid, graceSeconds: 0 }));
  const actions = [...plan.actions, ...deletions];
  if (comparison === undefined) return { ...plan, actions };

  const due = comparison.probes.at(-1);
  const worker = observed.pods.find(isActive);
  // Create no probe together with other pods, so that a refusal of the probe cannot be mistaken for theirs.
  const createsPods = plan.actions.some(({ kind }) => kind === 'createPod');
  if (due?.node && due.pod === undefined && worker && !createsPods)
    actions.push({ kind: 'createPod', pod: probePod(observed.job!, worker, due.name, due.node, comparison.symptom) });
  return withRequeue({ ...plan, actions }, comparison.recheckMs);
}
