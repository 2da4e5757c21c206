import { deviceOf } from '@hayate/crds/accelerator.ts';
import { publishedPort } from '@hayate/crds/host-ports.ts';
import { telemetryPort } from '@hayate/crds/worker-config.ts';
import type { Pod } from '../../kube/core.ts';
import { mergeDiff } from '../../kube/merge-diff.ts';
import { accepted, conditionOf, type DesiredCondition, isTrue, normal, warning } from '../conditions.ts';
import type { Action, Plan, PlanSettings, ReportSource } from '../decision.ts';
import { checkpointsPersistent, withCheckpointVolume } from '../desired/checkpoint-volume.ts';
import { withCredentials } from '../desired/credentials.ts';
import type { Job } from '../desired/labels.ts';
import { desiredNetworkPolicy } from '../desired/network-policy.ts';
import { desiredPod } from '../desired/pod.ts';
import { desiredService, serviceRepair } from '../desired/service.ts';
import { needsAvoidedNodes, withAvoidedNodes } from '../failure/avoided-nodes.ts';
import { withRecoveredBudget } from '../failure/policy.ts';
import type { Observed } from '../observe.ts';
import { isTerminated, removePods } from '../removal.ts';
import { causeGraceMs, indexOf, isUp, rootCause } from '../restart.ts';
import { specChangeEvents } from '../spec-change.ts';
import { checkStartup, compilationOf, type Member } from '../startup.ts';
import {
  allowAvoidedNodes,
  endAttempt,
  releaseNodes,
  rescale,
  restartForCredentials,
  succeed,
} from '../status/end-attempt.ts';
import { completeStatus, countWorkers } from '../status/status.ts';
import { stragglerEvents } from '../status/straggler.ts';
import { groupOf } from './group.ts';

/**
 * Plans the current attempt. Missing pods are created until all have existed at the same time. After that, any lost
 * worker ends the attempt.
 */
export function planAttempt(observed: Observed, job: Job, settings: PlanSettings): Plan {
  const { status, pods } = observed;
  const attempt = status.attempt ?? 0;
  const size = job.spec.workers.replicas;
  if (status.workers !== undefined && status.workers.desired !== size) return rescale(observed, job);

  const { members, missing, wasComplete, terminations } = groupOf(observed, job);
  const delaysMs: number[] = [];
  const [termination, ...more] = terminations;
  if (termination !== undefined) {
    const others = members.filter(({ state: { kind } }) => kind === 'running' || kind === 'waiting').length;
    const first = rootCause([termination, ...more], others, observed.timeLeft('first cause', causeGraceMs));
    if (first.kind === 'known') return endAttempt(observed, job, first.termination);
    delaysMs.push(first.delayMs);
  } else if (members.length === size && members.every(({ state }) => state.kind === 'succeeded')) {
    return succeed(observed, job);
  }

  const memberPods = members.map(({ pod }) => pod);
  if (needsAvoidedNodes(status.avoidedNodes, memberPods)) return allowAvoidedNodes(observed, job);

  const allReady = members.length === size && members.every(({ state }) => isUp(state));
  const isRunning = isTrue(status, 'Running') || allReady;
  const startup = isRunning ? undefined : checkStartup(observed, job, members);
  if (startup?.kind === 'timedOut') return endAttempt(observed, job, startup.termination);
  if (startup?.kind === 'partiallyScheduled') return releaseNodes(observed, job, startup.message);
  if (startup?.kind === 'starting') delaysMs.push(startup.leftMs);

  const stale = pods.filter((pod) => !members.some((member) => member.pod === pod) && !isTerminated(pod));
  const removal = removePods(observed, job, stale);
  if (removal.requeueAfterMs !== undefined) delaysMs.push(removal.requeueAfterMs);
  // Stale workers must terminate before new ones are created.
  const mayCreate = stale.length === 0 && !wasComplete && terminations.length === 0;
  const create: Action[] = [];
  for (const index of mayCreate ? missing : []) {
    if (status.credentials === undefined) return restartForCredentials(observed, job);
    const pod = withAvoidedNodes(podOf(job, index, attempt, settings), status.avoidedNodes);
    create.push({ kind: 'createPod', pod: withCredentials(pod, status.credentials) });
  }

  const conditions =
    startup === undefined ? runningConditions(attempt) : [accepted, removal.overdue ?? startup.condition];
  const compilation = compilationOf(observed);
  const next = completeStatus(
    observed,
    { ...status, ...(compilation && { compilation }), workers: countWorkers(observed, job) },
    [...conditions, ...volumeCondition(job, members, settings)],
  );
  const began = isRunning && !isTrue(status, 'Running');
  const weights = conditionOf(next, 'InitialWeightsMatched');
  const isNewMismatch = weights?.status === 'False' && conditionOf(status, 'InitialWeightsMatched')?.status !== 'False';
  const source = reportSource(job, attempt, members);
  return {
    actions: [...removal.actions, ...serviceActions(observed, job), ...networkPolicyActions(observed, job), ...create],
    status: withRecoveredBudget(next, job.spec.failurePolicy.backoff.resetAfterSeconds, observed.nowMs),
    events: [
      ...(began ? [normal('Running', `attempt ${attempt}: all workers are ready`)] : []),
      ...(isNewMismatch ? [warning('InitialWeightsMismatch', weights.message)] : []),
      ...specChangeEvents(observed, job, members[0]?.pod),
      ...stragglerEvents(status, next),
    ],
    ...(delaysMs.length > 0 && { requeueAfterMs: Math.min(...delaysMs) }),
    ...(source !== undefined && { reportSource: source }),
  };
}

function podOf(job: Job, index: number, attempt: number, settings: PlanSettings): Pod {
  const namespaceJobs = index === 0 ? settings.namespaceJobs?.(job) : undefined;
  const pod = desiredPod(job, index, attempt, imageOf(job, settings), namespaceJobs);
  const hasVolume = settings.hasSharedVolume === true;
  return hasVolume ? pod : withCheckpointVolume(pod, index, job.spec.checkpoint);
}

function imageOf(job: Job, { workerImage, gpuWorkerImage }: PlanSettings): string {
  return (deviceOf(job.spec.workers) === 'cpu' ? undefined : gpuWorkerImage) ?? workerImage;
}

function runningConditions(attempt: number): DesiredCondition[] {
  const message = `attempt ${attempt}: all workers are ready`;
  return [
    accepted,
    { type: 'Running', status: true, reason: 'AllWorkersReady', message },
    { type: 'Restarting', status: false, reason: 'Running', message },
  ];
}

function volumeCondition(
  { spec }: Job,
  members: readonly Member[],
  { hasSharedVolume }: PlanSettings,
): DesiredCondition[] {
  const zero = members.find(({ pod }) => indexOf(pod) === 0);
  return hasSharedVolume === true || zero === undefined ? [] : [checkpointsPersistent(zero.pod, spec.checkpoint)];
}

function reportSource({ uid }: Job, attempt: number, members: readonly Member[]): ReportSource | undefined {
  const zero = members.find(({ pod }) => indexOf(pod) === 0);
  const address = zero?.pod.status?.podIP;
  if (address === undefined || zero?.state.kind !== 'running') return undefined;
  return {
    uid,
    attempt,
    address,
    port: publishedPort(zero.pod, telemetryPort),
    ...(!zero.state.ready && { isStarting: true }),
  };
}

function serviceActions(observed: Observed, job: Job): Action[] {
  if (observed.service === undefined) return [{ kind: 'createService', service: desiredService(job) }];
  const patch = serviceRepair(observed.service, job);
  return patch === undefined ? [] : [{ kind: 'patchService', name: job.name, patch }];
}

function networkPolicyActions({ networkPolicy }: Observed, job: Job): Action[] {
  const policy = desiredNetworkPolicy(job);
  if (networkPolicy === undefined) return [{ kind: 'createNetworkPolicy', policy }];
  const spec = mergeDiff(networkPolicy.spec, policy.spec);
  return spec === undefined ? [] : [{ kind: 'patchNetworkPolicy', name: policy.metadata.name, patch: { spec } }];
}
