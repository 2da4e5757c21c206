import { acceleratorOf } from '@hayate/crds/accelerator.ts';
import { publishedPort } from '@hayate/crds/host-ports.ts';
import { telemetryPort } from '@hayate/crds/worker-config.ts';
import { accepted, conditionOf, isTrue, normal, type Wanted, warning } from '../conditions.ts';
import type { Action, Plan, PlanSettings, ReportSource } from '../decision.ts';
import { checkpointsKept, withCheckpointVolume } from '../desired/checkpoint-volume.ts';
import type { Job } from '../desired/labels.ts';
import { desiredPod } from '../desired/pod.ts';
import { desiredService, serviceRepair } from '../desired/service.ts';
import type { Observed } from '../observe.ts';
import { isOver, removePods } from '../removal.ts';
import { causeGraceMs, firstCause, indexOf, isUp } from '../restart.ts';
import { unheededChange } from '../spec-change.ts';
import { judgeStartup, type Member } from '../startup.ts';
import { endAttempt, giveBack, regroup, succeed } from '../status/conclude.ts';
import { completeStatus, countWorkers } from '../status/status.ts';
import { groupOf } from './group.ts';

/** Creates the pods of the current attempt until all have existed at the same time. From then on, the first lost worker ends the attempt. */
export function attend(observed: Observed, job: Job, settings: PlanSettings): Plan {
  const { status, pods } = observed;
  const attempt = status.attempt ?? 0;
  const size = job.spec.workers.replicas;
  if (status.workers !== undefined && status.workers.desired !== size) return regroup(observed, job);

  const { members, missing, wasComplete, terminations } = groupOf(observed, job);
  const delaysMs: number[] = [];
  const [termination, ...more] = terminations;
  if (termination !== undefined) {
    const others = members.filter(({ state: { kind } }) => kind === 'running' || kind === 'waiting').length;
    const first = firstCause([termination, ...more], others, observed.timeLeft('first cause', causeGraceMs));
    if (first.kind === 'known') return endAttempt(observed, job, first.termination);
    delaysMs.push(first.delayMs);
  } else if (members.length === size && members.every(({ state }) => state.kind === 'succeeded')) {
    return succeed(observed, job);
  }

  const allReady = members.length === size && members.every(({ state }) => isUp(state));
  const isRunning = isTrue(status, 'Running') || allReady;
  const startup = isRunning ? undefined : judgeStartup(observed, job, members);
  if (startup?.kind === 'late') return endAttempt(observed, job, startup.termination);
  if (startup?.kind === 'giveBack') return giveBack(observed, job, startup.message);
  if (startup?.kind === 'starting') delaysMs.push(startup.leftMs);

  const stale = pods.filter((pod) => !members.some((member) => member.pod === pod) && !isOver(pod));
  const removal = removePods(observed, job, stale);
  if (removal.requeueAfterMs !== undefined) delaysMs.push(removal.requeueAfterMs);
  // A worker that does not belong to this attempt must have ended before another one is made.
  const mayCreate = stale.length === 0 && !wasComplete && terminations.length === 0;
  const create = mayCreate ? missing.map((index) => createPod(job, index, attempt, settings)) : [];

  const conditions = startup === undefined ? runningConditions(attempt) : [accepted, removal.overdue ?? startup.why];
  const next = completeStatus(observed, { ...status, workers: countWorkers(observed, job) }, [
    ...conditions,
    ...volumeCondition(job, members, settings),
  ]);
  const began = isRunning && !isTrue(status, 'Running');
  const weights = conditionOf(next, 'InitialWeightsFit');
  const areWrong = weights?.status === 'False' && conditionOf(status, 'InitialWeightsFit')?.status !== 'False';
  const source = reportSource(job, attempt, members);
  return {
    actions: [...removal.actions, ...serviceActions(observed, job), ...create],
    status: next,
    events: [
      ...(began ? [normal('Running', `attempt ${attempt}: all workers are ready`)] : []),
      ...(areWrong ? [warning('FewInitialWeights', weights.message)] : []),
      ...unheededChange(observed, job, members[0]?.pod),
    ],
    ...(delaysMs.length > 0 && { requeueAfterMs: Math.min(...delaysMs) }),
    ...(source !== undefined && { reportSource: source }),
  };
}

function createPod(job: Job, index: number, attempt: number, settings: PlanSettings): Action {
  const neighbours = index === 0 ? settings.neighbours?.(job) : undefined;
  const pod = desiredPod(job, index, attempt, imageOf(job, settings), neighbours);
  const hasVolume = settings.hasSharedVolume === true;
  return { kind: 'createPod', pod: hasVolume ? pod : withCheckpointVolume(pod, index, job.spec.checkpoint) };
}

function imageOf(job: Job, { workerImage, gpuWorkerImage }: PlanSettings): string {
  return (acceleratorOf(job.spec.workers) === '' ? undefined : gpuWorkerImage) ?? workerImage;
}

function runningConditions(attempt: number): Wanted[] {
  const message = `attempt ${attempt}: all workers are ready`;
  return [
    accepted,
    { type: 'Running', status: true, reason: 'AllWorkersReady', message },
    { type: 'Restarting', status: false, reason: 'Running', message },
  ];
}

function volumeCondition({ spec }: Job, members: readonly Member[], { hasSharedVolume }: PlanSettings): Wanted[] {
  const zero = members.find(({ pod }) => indexOf(pod) === 0);
  return hasSharedVolume === true || zero === undefined ? [] : [checkpointsKept(zero.pod, spec.checkpoint)];
}

function reportSource({ uid }: Job, attempt: number, members: readonly Member[]): ReportSource | undefined {
  const zero = members.find(({ pod }) => indexOf(pod) === 0);
  const address = zero?.pod.status?.podIP;
  // Until rank 0 is ready it has not read its checkpoint and would report step 0.
  if (address === undefined || zero?.state.kind !== 'running' || !zero.state.ready) return undefined;
  return { uid, attempt, address, port: publishedPort(zero.pod, telemetryPort) };
}

function serviceActions(observed: Observed, job: Job): Action[] {
  if (observed.service === undefined) return [{ kind: 'createService', service: desiredService(job) }];
  const patch = serviceRepair(observed.service, job);
  return patch === undefined ? [] : [{ kind: 'patchService', name: job.name, patch }];
}
