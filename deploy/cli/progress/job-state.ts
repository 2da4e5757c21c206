import { isDeepStrictEqual } from 'node:util';
import type { Resize } from '@hayate/crds/elastic.ts';
import { type FailureClass, failureMessages, linkDown } from '@hayate/crds/exit-codes.ts';
import type { Failure, Phase, TrainingJob } from '@hayate/crds/trainingjob.ts';
import { serviceUnavailable } from '@hayate/crds/waiting.ts';
import { type ReportedWarning, warningConditions } from '@hayate/crds/warnings.ts';
import type { FinalReport, LoggedValidation, Network, WorkerReport } from '@hayate/crds/worker-report.ts';
import type { LogLine } from './worker-log.ts';

export interface JobState {
  name: string;
  namespace: string;
  workers: number;
  globalBatchSize: number;
  /** If the job sets `epochs`, `totalSteps` is 0 until rank 0 sends its first report. */
  totalSteps: number;
  epochs?: number | undefined;
  phase: Phase;
  attempt: number;
  ready: number;
  /** Counts all restarts. This includes restarts that `maxRestarts` ignores, such as a restart after an eviction. */
  restarts: number;
  report?: WorkerReport;
  /** Messages about the initial weights, once they have been printed. */
  initialWeights?: readonly string[];
  /** Summaries of the text datasets, once they have been printed. */
  data?: readonly string[];
  warned?: readonly string[];
  validatedStep?: number;
  failures: Failure[];
  /** The most recently printed change in the number of workers. */
  lastResize?: Resize;
  /** The operator's explanation of why the workers cannot start. Unset if nothing blocks them. */
  blockedBy?: string;
  /** Whether checkpoints and the model outlive rank 0's pod. Unset on a local cluster, which always keeps the files. */
  isModelPersistent?: boolean;
}

/** A change in a job that the CLI prints. `job` is the job's name. */
export type JobEvent =
  | { event: 'phase'; job: string; phase: Phase; attempt: number; message: string }
  | { event: 'waiting'; job: string; message: string }
  | { event: 'ephemeralModel'; job: string; message: string }
  | ({ event: 'warning'; job: string } & ReportedWarning)
  | ({ event: 'network'; job: string } & Network)
  | { event: 'ready'; job: string; ready: number; workers: number }
  | ({ event: 'failure'; job: string } & Omit<Failure, 'time'>)
  | { event: 'resumed'; job: string; from: string }
  | { event: 'mlflow'; job: string; url: string }
  | { event: 'firstStep'; job: string; secondsByPhase: Readonly<Record<string, number>> }
  | ({ event: 'resize'; job: string } & Omit<Resize, 'time'>)
  | { event: 'output'; job: string; text: string }
  | { event: 'data'; job: string; messages: readonly string[] }
  | { event: 'initialWeights'; job: string; messages: readonly string[] }
  | ({ event: 'validation'; job: string } & LoggedValidation)
  | {
      event: 'progress';
      job: string;
      step: number;
      totalSteps: number;
      loss?: number;
      lossStep?: number;
      samplesPerSecond?: number;
      stepSeconds?: number;
      exposedCommunicationSeconds?: number;
    };

export interface Observation {
  state: JobState;
  events: JobEvent[];
}

/** Whether the job has `steps: 0`. */
export const isEvaluation = ({ totalSteps, epochs }: JobState): boolean => totalSteps === 0 && epochs === undefined;

export function initialState(job: TrainingJob): JobState {
  return {
    name: job.metadata.name,
    namespace: job.metadata.namespace,
    workers: job.spec.workers.replicas,
    globalBatchSize: job.spec.training.globalBatchSize,
    totalSteps: job.spec.training.steps ?? 0,
    epochs: job.spec.training.epochs,
    phase: 'Pending',
    attempt: 0,
    ready: 0,
    restarts: 0,
    failures: [],
  };
}

export function observeJob(before: JobState, job: TrainingJob): Observation {
  const status = job.status ?? {};
  const attempt = status.attempt ?? before.attempt;
  const state: JobState = {
    ...before,
    workers: status.elastic?.replicas ?? job.spec.workers.replicas,
    totalSteps: job.spec.training.steps ?? status.progress?.totalSteps ?? before.totalSteps,
    phase: status.phase ?? before.phase,
    attempt,
    ready: status.workers?.ready ?? 0,
    restarts: (status.restarts?.counted ?? 0) + (status.restarts?.uncounted ?? 0),
    failures: status.failures ?? [],
  };
  if (attempt !== before.attempt) delete state.report;
  const events: JobEvent[] = [];
  for (const failure of newFailures(before.failures, state.failures)) {
    const { time: _, ...details } = failure;
    events.push({ event: 'failure', job: state.name, ...details });
  }
  const resizes = status.elastic?.resizes ?? [];
  const { lastResize } = before;
  // Find `lastResize`, the last printed resize, in the newest-first list. It may have no exact match, because the
  // operator rewrites the entry of a failed scale-up. In that case, find the first entry older than `lastResize`.
  const printed = resizes.findIndex(
    (each) => isDeepStrictEqual(each, lastResize) || each.time < (lastResize?.time ?? ''),
  );
  for (const { from, to, message } of resizes.slice(0, printed < 0 ? undefined : printed).toReversed())
    events.push({ event: 'resize', job: state.name, from, to, message });
  if (resizes[0] !== undefined) state.lastResize = resizes[0];
  // A short job can end before the CLI has polled rank 0. In that case, read `timeToFirstStep` from the job's status.
  const { timeToFirstStep } = status.progress ?? {};
  if (state.phase === 'Succeeded' && timeToFirstStep && state.report?.timeToFirstStep === undefined)
    events.push({ event: 'firstStep', job: state.name, secondsByPhase: numbersOf(timeToFirstStep) });
  // A restart can complete between two observations, in which case only the attempt number changes.
  const restartedUnseen = attempt !== before.attempt && before.attempt > 0 && state.phase === 'Running';
  if (state.phase !== before.phase || restartedUnseen) {
    events.push({ event: 'phase', job: state.name, phase: state.phase, attempt, message: phaseMessage(job) });
  }
  const blockedBy = blockedReason(job);
  delete state.blockedBy;
  if (blockedBy !== undefined) {
    state.blockedBy = blockedBy;
    // Skip the operator's message about compilation if rank 0's reports already show the compilation's progress.
    const isShown = state.report !== undefined && status.conditions?.some(({ reason }) => reason === 'Compiling');
    if (blockedBy !== before.blockedBy && !isShown)
      events.push({ event: 'waiting', job: state.name, message: blockedBy });
  }
  const kept = status.conditions?.find(({ type }) => type === 'CheckpointsPersistent');
  if (kept !== undefined) {
    state.isModelPersistent = kept.status === 'True';
    if (!state.isModelPersistent && before.isModelPersistent !== false) {
      events.push({ event: 'ephemeralModel', job: state.name, message: kept.message });
    }
  }
  const raised = status.conditions?.filter(({ type, status }) => warningTypes.has(type) && status === 'True');
  // The number of unsaved steps grows with each update, and would repeat its warning.
  const lasting = raised?.map((each) => ({ ...each, message: each.message.replace(/\. Unsaved steps: \d+$/, '') }));
  events.push(...newWarnings(state, lasting));
  if (state.phase === 'Starting' && state.ready !== before.ready) {
    events.push({ event: 'ready', job: state.name, ready: state.ready, workers: state.workers });
  }
  return { state, events };
}

/** Converts the decimal strings of a job's status. */
export const numbersOf = (decimals: Readonly<Record<string, string>>) =>
  Object.fromEntries(Object.entries(decimals).map(([name, text]) => [name, Number(text)]));

export function observeLog(state: JobState, line: LogLine): Observation {
  if (line.kind === 'validation') return observeValidation(state, line.validation);
  if (line.kind === 'denied') {
    const next = { ...state };
    const message = "the program's output is not shown without the permission to read pods/log";
    return { state: next, events: newWarnings(next, [{ reason: 'LogDenied', message }]) };
  }
  return { state, events: line.kind === 'output' ? [{ event: 'output', job: state.name, text: line.text }] : [] };
}

/** Emits each validation only once. After a restart, rank 0 may report an older validation again. */
function observeValidation(state: JobState, validation: LoggedValidation): Observation {
  if (validation.step <= (state.validatedStep ?? -1)) return { state, events: [] };
  const events = [{ event: 'validation', job: state.name, ...validation } as const];
  return { state: { ...state, validatedStep: validation.step }, events };
}

/** Updates the state from a report of rank 0. Reports of another attempt or job are ignored. */
export function observeReport(before: JobState, jobUid: string, report: WorkerReport): Observation {
  const stale = report.job.uid !== jobUid || report.job.attempt !== before.attempt;
  if (stale || (before.report !== undefined && report.step < before.report.step)) {
    return { state: before, events: [] };
  }
  const state: JobState = { ...before, report, totalSteps: report.totalSteps };
  const events: JobEvent[] = [];
  const { initialWeights } = report;
  if (initialWeights !== undefined && before.initialWeights === undefined) {
    state.initialWeights = initialWeights;
    events.push({ event: 'initialWeights', job: state.name, messages: initialWeights });
  }
  if (report.data !== undefined && report.data.join() !== before.data?.join()) {
    state.data = report.data;
    events.push({ event: 'data', job: state.name, messages: report.data });
  }
  const { network, resumedFrom, timeToFirstStep, mlflowRun } = report;
  if (mlflowRun !== undefined && before.report?.mlflowRun !== mlflowRun)
    events.push({ event: 'mlflow', job: state.name, url: mlflowRun });
  if (resumedFrom !== undefined && before.report?.resumedFrom !== resumedFrom)
    events.push({ event: 'resumed', job: state.name, from: resumedFrom });
  if (network?.nodes !== undefined && before.report?.network === undefined)
    events.push({ event: 'network', job: state.name, ...network });
  events.push(...newWarnings(state, report.warnings));
  if (timeToFirstStep !== undefined && before.report?.timeToFirstStep === undefined)
    events.push({ event: 'firstStep', job: state.name, secondsByPhase: timeToFirstStep });
  const { step, totalSteps, loss, lossStep, samplesPerSecond, stepSeconds, exposedCommunicationSeconds } = report;
  if (step > (before.report?.step ?? 0)) {
    const fields = { loss, lossStep, samplesPerSecond, stepSeconds, exposedCommunicationSeconds };
    const known = Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== undefined));
    events.push({ event: 'progress', job: state.name, step, totalSteps, ...known });
  }
  const { validation, best } = report;
  if (validation === undefined) return { state, events };
  const validated = observeValidation(state, { ...validation, isBest: best?.step === validation.step });
  return { state: validated.state, events: [...events, ...validated.events] };
}

/** Returns what a job would have printed while it ran, if it has ended before its progress was read. */
export function missedEvents(state: JobState, { data, initialWeights, mlflowRun }: FinalReport): JobEvent[] {
  const { name: job } = state;
  const events: JobEvent[] = [];
  if (initialWeights && !state.initialWeights) events.push({ event: 'initialWeights', job, messages: initialWeights });
  if (data && !state.data) events.push({ event: 'data', job, messages: data });
  if (mlflowRun && state.report?.mlflowRun !== mlflowRun) events.push({ event: 'mlflow', job, url: mlflowRun });
  return events;
}

const warningTypes = new Set<string>([
  ...Object.values(warningConditions),
  'CheckpointOverdue',
  'MemoryBudgetLowered',
  'ProgressUnknown',
]);

/** Returns the warnings that are not yet printed, and records them in `state` so that each is printed only once. */
function newWarnings(state: JobState, warnings: readonly ReportedWarning[] = []): JobEvent[] {
  const { warned = [] } = state;
  const added = warnings.filter(
    ({ message }) => !warned.some((old) => old.includes(message) || message.startsWith(old)),
  );
  if (added.length > 0) state.warned = [...warned, ...added.map(({ message }) => message)];
  return added.map(({ reason, message }) => ({ event: 'warning', job: state.name, reason, message }));
}

export function isFinished(phase: Phase): phase is 'Succeeded' | 'Failed' {
  return phase === 'Succeeded' || phase === 'Failed';
}

/** Describes a rank's failure for the user. Returns undefined for failure classes that only the operator detects. */
export function failureSummary({ class: cause, reason, node }: Omit<Failure, 'time'>): string | undefined {
  if (reason === linkDown && node !== undefined) return `lost the network link of node ${node} (${linkDown})`;
  return failureMessages[cause as FailureClass];
}

/** Returns the first failure of the latest failed attempt. `peerLost` failures count only if there is no other kind. */
export function lastRootCause(failures: readonly Failure[]): Failure | undefined {
  const attempt = Math.max(...failures.map((failure) => failure.attempt));
  const ofAttempt = failures.filter((failure) => failure.attempt === attempt);
  ofAttempt.sort((a, b) => Date.parse(a.time) - Date.parse(b.time));
  return ofAttempt.find((failure) => failure.class !== 'peerLost') ?? ofAttempt[0];
}

/**
 * Finds a failure that a local restart cannot fix: the kubelet could not start a worker, the disk is full, or a data
 * source stays unreachable. The operator would keep retrying, which suits a cluster but not an interactive command.
 */
export function unrecoverableFailure(state: JobState): Failure | undefined {
  const outage = state.failures.find(
    ({ reason, attempt }) => reason === serviceUnavailable && attempt > maxLocalAttempts,
  );
  return outage ?? state.failures.find((failure) => failure.reason === 'StartError' || failure.class === 'storage');
}

/** How many attempts a local job makes to reach a data source. The value matches the default of `maxRestarts`. */
const maxLocalAttempts = 10;

/** If the job's spec was rejected or its workers cannot start, returns the operator's explanation. */
function blockedReason({ metadata, status }: TrainingJob): string | undefined {
  const { phase = 'Pending', conditions = [], waiting } = status ?? {};
  if (isFinished(phase)) return undefined;
  const rejected = conditions.find((c) => c.type === 'Accepted' && c.status === 'False');
  if (rejected !== undefined) {
    // The refusal of an earlier generation is outdated, because the user may have just corrected the spec.
    const isOutdated = (rejected.observedGeneration ?? 0) < (metadata.generation ?? 0);
    return isOutdated ? undefined : rejected.message;
  }
  if (phase === 'Running' || phase === 'Suspended') return undefined;
  if (phase === 'Restarting' && (waiting?.for === 'Quota' || waiting?.for === 'Queue')) return waiting.message;
  // During a restart, show only these condition reasons. Any other reason describes the failure that caused the
  // restart, and that failure was already printed.
  const isBlocking = (reason: string) => ['Rejected', 'Waiting', 'PodTerminating'].includes(reason);
  if (phase === 'Restarting') return conditions.find((c) => c.type === 'Running' && isBlocking(c.reason))?.message;
  const blocked = conditions.find((c) => c.type === 'Running' && c.status === 'False' && c.reason !== 'Starting');
  return blocked?.message;
}

function phaseMessage(job: TrainingJob): string {
  const phase = job.status?.phase;
  const condition = job.status?.conditions?.find((c) => c.type === phase && c.status === 'True');
  return condition?.message ?? '';
}

function newFailures(before: readonly Failure[], after: readonly Failure[]): Failure[] {
  const keyOf = (f: Failure) => `${f.attempt}/${f.pod ?? f.rank ?? ''}/${f.time}`;
  const known = new Set(before.map(keyOf));
  return after.filter((failure) => !known.has(keyOf(failure))).sort((a, b) => a.attempt - b.attempt);
}
