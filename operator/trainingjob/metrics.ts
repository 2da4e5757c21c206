import { goodputStates } from '@hayate/crds/goodput.ts';
import { type ConditionType, phases, type TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { conditionOf, isTrue } from './conditions.ts';
import { goodputAt, goodputFields } from './status/status.ts';

export interface JobSnapshot {
  status: TrainingJobStatus;
  createdMs: number;
  gpus: number;
  /** GPU seconds used since the operator started. */
  gpuSeconds: number;
  nowMs: number;
}

/** A metric value and its labels. The labels `namespace` and `job_name` are added later. */
type Sample = [value: number, labels?: Record<string, string>];

interface JobMetric {
  name: string;
  /** Defaults to gauge. Prometheus interprets a decreasing counter as a reset. */
  type?: 'counter';
  help: string;
  labels?: readonly string[];
  /** Returns no sample while the value is unknown. */
  read: (job: JobSnapshot) => Sample[];
}

/** Each metric is a time series, and a tenant can write any number of them into a job's status. */
const maxValidationMetrics = 256;

export const jobMetrics: readonly JobMetric[] = [
  {
    name: 'hayate_job_phase',
    help: '1 for the phase that the job is in, 0 for all others.',
    labels: ['phase'],
    read: ({ status }) => phases.map((phase) => [phase === (status.phase ?? 'Pending') ? 1 : 0, { phase }]),
  },
  {
    name: 'hayate_job_waiting_seconds',
    help: 'Time that the job has been waiting for admission, scheduling, worker startup or its next attempt. 0 if it is running, suspended, finished or waiting for its dependencies.',
    read: (job) => [[waitingSeconds(job)]],
  },
  {
    // This is a gauge, not a counter, because the value can fall. When the job enters a new state, its status shows the
    // change only after a delay. During the delay, this metric keeps adding time to the old state. Once the status is
    // updated, that extra time is subtracted from the old state again.
    name: 'hayate_job_state_seconds',
    help: "Wall time since the job's creation, or since its dependencies succeeded, by state. Goodput is the fraction in the state Training.",
    labels: ['state'],
    read: ({ status, nowMs }) => {
      const goodput = status.goodput && goodputAt(status.goodput, nowMs);
      return goodput === undefined ? [] : goodputStates.map((state) => [goodput[goodputFields[state]], { state }]);
    },
  },
  {
    name: 'hayate_job_restarts_total',
    type: 'counter',
    help: 'Restarts for any cause, excluding yields, resizes and resumes after suspension.',
    read: ({ status }) => [[(status.restarts?.counted ?? 0) + (status.restarts?.uncounted ?? 0)]],
  },
  {
    name: 'hayate_job_failure_timestamp_seconds',
    help: 'Time of each of the last ten failed attempts, by cause, and by the rank that failed first and its node.',
    labels: ['attempt', 'cause', 'rank', 'node'],
    read: ({ status }) =>
      (status.failures ?? []).map((failure) => [
        Date.parse(failure.time) / 1000,
        {
          attempt: String(failure.attempt),
          cause: failure.class,
          rank: String(failure.rank ?? ''),
          node: failure.node ?? '',
        },
      ]),
  },
  {
    name: 'hayate_job_workers',
    help: 'Desired number of workers. For an elastic job, its current size.',
    read: ({ status }) => known(status.workers?.desired),
  },
  {
    name: 'hayate_job_resize_timestamp_seconds',
    help: 'Time of each of the last ten resizes of an elastic job, by its number of workers before and after.',
    labels: ['from', 'to', 'time'],
    read: ({ status }) =>
      (status.elastic?.resizes ?? []).map(({ from, to, time }) => [
        Date.parse(time) / 1000,
        { from: String(from), to: String(to), time },
      ]),
  },
  {
    name: 'hayate_job_workers_ready',
    help: 'Number of ready workers.',
    read: ({ status }) => known(status.workers?.ready),
  },
  { name: 'hayate_job_gpus', help: "GPUs allocated to the job's pods.", read: ({ gpus }) => [[gpus]] },
  {
    name: 'hayate_job_gpu_seconds_total',
    type: 'counter',
    help: "GPU seconds allocated to the job's pods since this operator started.",
    read: ({ gpuSeconds }) => [[gpuSeconds]],
  },
  {
    name: 'hayate_job_step',
    help: 'Completed steps, as last reported by rank 0.',
    read: ({ status }) => known(status.progress?.step),
  },
  {
    name: 'hayate_job_steps',
    help: 'Total number of steps.',
    read: ({ status }) => known(status.progress?.totalSteps),
  },
  {
    name: 'hayate_job_checkpoint_step',
    help: 'Step of the latest checkpoint, from which a restart resumes.',
    read: ({ status }) => known(status.checkpoint?.step),
  },
  {
    name: 'hayate_job_checkpoint_timestamp_seconds',
    help: 'Time at which the latest checkpoint was written.',
    read: ({ status }) => known(status.checkpoint && Date.parse(status.checkpoint.time) / 1000),
  },
  {
    name: 'hayate_job_checkpoint_overdue',
    help: '1 if the CheckpointOverdue condition is true, otherwise 0.',
    read: ({ status }) => [[Number(isTrue(status, 'CheckpointOverdue'))]],
  },
  {
    name: 'hayate_job_progress_timestamp_seconds',
    help: 'Time of the last progress: a newly reported step, micro-batch or part of the export, or all workers becoming ready.',
    read: ({ status }) => known(progressMs(status) / 1000),
  },
  {
    name: 'hayate_job_pass_seconds',
    help: 'The longest forward and backward pass of rank 0, as predicted or as recently measured.',
    read: ({ status }) => known(status.progress?.passSeconds),
  },
  {
    name: 'hayate_job_loss',
    help: 'Mean loss over all ranks, as last reported by rank 0.',
    read: ({ status }) => known(status.progress?.loss),
  },
  {
    name: 'hayate_job_validation',
    help: 'Latest validation metrics, such as loss and accuracy (0 to 1). At most 256 for a job.',
    labels: ['metric'],
    read: ({ status }) =>
      Object.entries(status.progress?.validation?.metrics ?? {})
        .slice(0, maxValidationMetrics)
        .flatMap(([metric, value]) => known(value).map(([number]): Sample => [number, { metric }])),
  },
];

function known(value: number | string | undefined): Sample[] {
  const number = Number(value ?? Number.NaN);
  return Number.isNaN(number) ? [] : [[number]];
}

function waitingSeconds({ status, createdMs, nowMs }: JobSnapshot): number {
  const { phase = 'Pending' } = status;
  if (!['Pending', 'Queued', 'Starting', 'Restarting'].includes(phase)) return 0;
  // Measure the wait from the latest of these events: the job was created, its last attempt ended, it was resumed, or
  // its dependencies succeeded. A refused job may still have a true Running condition, so its refusal counts too.
  const types: ConditionType[] = ['Running', 'Suspended', 'DependenciesMet'];
  if (!isTrue(status, 'Accepted')) types.push('Accepted');
  const times = types.flatMap((type) => changedMs(status, type) ?? []);
  return Math.max(0, nowMs - Math.max(createdMs, ...times)) / 1000;
}

function progressMs(status: TrainingJobStatus): number {
  const readyMs = isTrue(status, 'Running') ? changedMs(status, 'Running') : undefined;
  return Math.max(Date.parse(status.progress?.time ?? '') || 0, readyMs ?? 0) || Number.NaN;
}

function changedMs(status: TrainingJobStatus, type: ConditionType): number | undefined {
  const condition = conditionOf(status, type);
  return condition === undefined ? undefined : Date.parse(condition.lastTransitionTime);
}
