/**
 * Probe pods tell a broken node from an outage. If a worker cannot start or cannot reach a service, a first probe tries
 * the same on another node. If that works, a second probe tries it on the worker's node. The node is at fault only if
 * the second probe fails. The job's own pods stay where they are in the meantime.
 */
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { probeVariable } from '@hayate/crds/waiting.ts';
import { configVariable } from '@hayate/crds/worker-config.ts';
import { hostnameLabel, type Pod } from '../../kube/core.ts';
import { isFinished, isTrue } from '../conditions.ts';
import { type Action, type Plan, withRequeue } from '../decision.ts';
import { auxiliaryPod } from '../desired/auxiliary-pod.ts';
import { probeLabels, shortDigest } from '../desired/labels.ts';
import { isPullError } from '../kubernetes-messages.ts';
import type { Observed } from '../observe.ts';
import { capacityFor } from '../placement/competition.ts';
import { isActive } from '../placement/membership.ts';
import { hasRun, lacksSandbox, stuckContainer, workerContainer, workerStatus } from '../restart.ts';
import { sandboxProblem } from '../startup.ts';
import { lossOfNode } from './lost-nodes.ts';

/** What a worker has failed to do on `node`. `target` is the image to pull or the URL to reach. */
interface Symptom {
  node: string;
  test: 'Pull' | 'Request' | 'Sandbox';
  target: string;
  reason: string;
  message: string;
  /** How long the symptom must last before the first probe. Most problems pass by themselves in this time. */
  patienceMs: number;
}

/** While a symptom lasts, the probes are repeated at this interval. */
const roundMs = 120_000;
/** The rounds take turns among this many other nodes, because one of those nodes may be broken too. */
const maxReferenceNodes = 3;
/** A healthy node creates a sandbox within a few seconds. */
const sandboxMs = 30_000;

/** Returns the job's most telling symptom. Skips avoided nodes, where a pod is only because no other node had room. */
function symptomOf({ job, status, pods, pollAnswers, deleting }: Observed): Symptom | undefined {
  if (job === undefined || deleting || job.spec.suspend || isFinished(status)) return undefined;
  const symptoms: Symptom[] = [];
  for (const pod of pods.filter(isActive)) {
    const node = pod.spec.nodeName ?? '';
    const stuck = stuckContainer(pod);
    const outage = pollAnswers.find((each) => each.pod === pod.metadata.name)?.outage;
    if (stuck && isPullError(stuck.reason)) {
      const { image: target, reason, message } = stuck;
      symptoms.push({ node, test: 'Pull', target, reason, message, patienceMs: 0 });
    } else if (outage?.service === 'Storage') {
      const request = { node, test: 'Request', target: job.spec.checkpoint.directory } as const;
      symptoms.push({ ...request, reason: 'StorageUnreachable', message: outage.message, patienceMs: 20_000 });
    } else if (lacksSandbox(pod)) {
      const message = sandboxProblem(pod)!;
      symptoms.push({ node, test: 'Sandbox', target: '', reason: 'NoSandbox', message, patienceMs: 20_000 });
    }
  }
  // A worker exits if a data source does not answer, so this symptom outlasts the worker's pod.
  const { attempt = 0, node = '', unavailableUrl: target, message = '' } = status.failures?.[0] ?? {};
  const isRestartingForIt = !isTrue(status, 'Running') && (status.attempt ?? 0) <= attempt + 1;
  if (target !== undefined && isRestartingForIt)
    symptoms.push({ node, test: 'Request', target, reason: 'DataSourceUnreachable', message, patienceMs: 0 });
  const open = symptoms.filter((each) => each.node !== '' && !status.avoidedNodes?.names.includes(each.node));
  // A slow image pull looks like a missing sandbox, so any other symptom comes first.
  return open.find(({ test }) => test !== 'Sandbox') ?? open[0];
}

/** The state of the probes for one symptom. */
interface Comparison {
  symptom: Symptom;
  /** The probes of this round so far, in their order. The last one may not exist yet. */
  probes: { name: string; node: string | undefined }[];
  /** Set once the test has worked on this node and has then failed on the node of the symptom. */
  worksOn?: string | undefined;
  recheckMs: number;
}

export function compareNodes(observed: Observed): Comparison | undefined {
  const { identity, probes, timeLeft } = observed;
  const symptom = symptomOf(observed);
  if (symptom === undefined) return undefined;
  const key = [identity.uid, symptom.node, symptom.test, symptom.target].join(' ');
  const probingMs = -timeLeft(key, symptom.patienceMs);
  if (probingMs < 0) return { symptom, probes: [], recheckMs: -probingMs };

  const round = Math.floor(probingMs / roundMs);
  const recheckMs = roundMs - (probingMs % roundMs);
  const nameOf = (step: number) => `${identity.name}-p${step}-${shortDigest(`${key} ${round}`)}`;
  const [reference, suspect] = [0, 1].map((step) => probes.find(({ metadata }) => metadata.name === nameOf(step)));
  const candidates = referenceNodes(observed, symptom);
  const first = { name: nameOf(0), node: candidates[round % candidates.length] };
  if (reference === undefined || !hasPassed(reference, symptom)) return { symptom, probes: [first], recheckMs };

  const both = { symptom, probes: [first, { name: nameOf(1), node: symptom.node }], recheckMs };
  if (suspect === undefined || hasPassed(suspect, symptom)) return both;
  const failsInMs = untilFailureMs(suspect, symptom, observed);
  if (failsInMs > 0) return { ...both, recheckMs: Math.min(recheckMs, failsInMs) };
  return { ...both, worksOn: reference.spec.nodeName };
}

/** Lists the nodes to compare with. The nodes of running workers come first, because they already have the image. */
function referenceNodes({ pods, nodes }: Observed, symptom: Symptom): string[] {
  const active = pods.filter(isActive);
  const peers = active.filter(hasRun).flatMap(({ spec }) => spec.nodeName ?? []);
  const { [hostnameLabel]: _pinned, ...nodeSelector } = active[0]?.spec.nodeSelector ?? {};
  const worker = active[0] && { ...active[0].spec, nodeSelector };
  const suitable = (nodes?.list() ?? []).filter((node) => worker && capacityFor(worker, node) > 0);
  const strangers = suitable.map(({ metadata }) => metadata.name).filter((name) => !active.some(isOn(name)));
  const isUsable = (name: string) => name !== symptom.node && lossOfNode(nodes, name) === undefined;
  const usablePeers = [...new Set(peers)].filter(isUsable).slice(0, maxReferenceNodes - 1);
  return [...usablePeers, ...strangers.filter(isUsable)].slice(0, maxReferenceNodes);
}

const isOn = (node: string) => (pod: Pod) => pod.spec.nodeName === node;

function hasPassed(probe: Pod, { test }: Symptom): boolean {
  if (test === 'Request') return workerStatus(probe)?.state?.terminated?.exitCode === 0;
  // The kubelet looks for the image only after it has created the sandbox.
  return hasRun(probe) || (test === 'Sandbox' && stuckContainer(probe) !== undefined);
}

/** Returns how long it is until a probe that has not passed counts as failed. Infinite if nothing shows a failure. */
function untilFailureMs(probe: Pod, { test }: Symptom, { timeLeft }: Observed): number {
  switch (test) {
    case 'Request':
      return workerStatus(probe)?.state?.terminated?.exitCode === exitCodes.dataUnavailable ? 0 : Infinity;
    case 'Pull':
      return isPullError(stuckContainer(probe)?.reason) ? 0 : Infinity;
    case 'Sandbox':
      return lacksSandbox(probe) ? timeLeft(`sandbox of ${probe.metadata.name}`, sandboxMs) : Infinity;
  }
}

/** Creates the probe that is due, and deletes the probes of earlier rounds and symptoms. */
export function runProbes(observed: Observed, plan: Plan): Plan {
  const comparison = compareNodes(observed);
  const isWanted = ({ metadata }: Pod) => comparison?.probes.some(({ name }) => name === metadata.name);
  const actions = observed.probes
    .filter((pod) => !isWanted(pod) && pod.metadata.deletionTimestamp === undefined)
    .map(({ metadata: { name, uid = '' } }): Action => ({ kind: 'deletePod', name, uid, graceSeconds: 0 }));
  if (comparison === undefined) return { ...plan, actions: [...plan.actions, ...actions] };

  const { name, node } = comparison.probes.at(-1) ?? {};
  const worker = observed.pods.find(isActive);
  const exists = observed.probes.some(({ metadata }) => metadata.name === name);
  // Create a probe only on its own, so that its refusal is never mistaken for the refusal of another pod.
  const createsPods = plan.actions.some(({ kind }) => kind === 'createPod');
  if (name && node && worker && !exists && !createsPods)
    actions.push({ kind: 'createPod', pod: probePod(worker, name, node, comparison.symptom) });
  return withRequeue({ ...plan, actions: [...plan.actions, ...actions] }, comparison.recheckMs);
}

/** Builds a probe with the network, the environment and the certificates of `worker`, but without its data volumes. */
function probePod(worker: Pod, name: string, node: string, { test, target }: Symptom): Pod {
  const { hostNetwork, hostAliases, dnsPolicy, dnsConfig, runtimeClassName } = worker.spec;
  // Kueue may add a scheduling gate to the probe, and a gated pod must not have a `nodeName`.
  const nodeSelectorTerms = [{ matchFields: [{ key: 'metadata.name', operator: 'In', values: [node] }] }];
  const affinity = { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } } };
  const network = { hostNetwork, hostAliases, dnsPolicy, dnsConfig, runtimeClassName };
  const spec = { ...network, affinity, restartPolicy: 'Never' } as Pod['spec'];
  const common = { name, labels: probeLabels, spec };
  // It does not matter whether the image has the command `true`. Even a failed start proves the pull and the sandbox.
  if (test === 'Pull')
    return auxiliaryPod(worker, {
      ...common,
      container: { image: target, imagePullPolicy: 'Always', command: ['true'] },
    });
  if (test === 'Sandbox')
    return auxiliaryPod(worker, { ...common, container: { imagePullPolicy: 'Never', command: ['true'] } });

  const { env = [], envFrom = [], volumeMounts = [] } = workerContainer(worker) ?? {};
  const volumes = (worker.spec.volumes ?? []).filter((each) => each.secret || each.configMap || each.projected);
  const container = {
    imagePullPolicy: 'IfNotPresent',
    env: [...env.filter((each) => each.name !== configVariable), { name: probeVariable, value: target }],
    envFrom,
    volumeMounts: volumeMounts.filter((mount) => volumes.some((each) => each.name === mount.name)),
  };
  return auxiliaryPod(worker, { ...common, spec: { ...spec, volumes }, container });
}
