import { describeResize } from '@hayate/crds/elastic.ts';
import {
  describeSlowest,
  describeStartup,
  describeTransfer,
  isOfStartup,
  type Network,
  type Transfer,
} from '@hayate/crds/worker-report.ts';
import {
  digits,
  formatBytes,
  formatCount,
  formatMetric,
  formatMetrics,
  formatRate,
  formatSeconds,
  formatValidation,
} from '@hayate/worker/format.ts';
import { formatRoundedSeconds } from '../format.ts';
import { failureSummary, isEvaluation, isFinished, type JobEvent, type JobState } from './job-state.ts';

const barCells = 20;

/** Draws a progress bar such as `████▌░░░`. `share` is the filled fraction, from 0 to 1. */
export function bar(share: number): string {
  const eighths = Math.round(Math.min(1, Math.max(0, share)) * barCells * 8);
  const partial = ['', '▏', '▎', '▍', '▌', '▋', '▊', '▉'][eighths % 8] ?? '';
  return ('█'.repeat(Math.floor(eighths / 8)) + partial).padEnd(barCells, '░');
}

export function progressLine(state: JobState, columns: number): string {
  const { report } = state;
  if (state.phase !== 'Running' || report === undefined || isOfStartup(report)) {
    const { text = waitingText(state), share } = startupOf(state) ?? {};
    return cut(`${state.name}  ${share === undefined ? '' : `${bar(share)} `}${text}`, columns);
  }
  if (report.export !== undefined) {
    const share = report.export.bytes / report.export.totalBytes;
    return cut(`${state.name}  ${bar(share)} ${fields(state).join('')}`, columns);
  }
  if (isEvaluation(state)) return cut([state.name, ...fields(state)].join('  '), columns);
  const totalSteps = Math.max(1, state.totalSteps);
  const percent = Math.floor((100 * report.step) / totalSteps);
  let line = `${state.name}  ${bar(report.step / totalSteps)} ${String(percent).padStart(3)} %`;
  for (const field of fields(state)) {
    if (line.length + 2 + field.length > columns) break;
    line += `  ${field}`;
  }
  return cut(line, columns);
}

function cut(line: string, columns: number): string {
  return line.length <= columns ? line : `${line.slice(0, Math.max(0, columns - 1))}…`;
}

/**
 * The progress line without a bar, for logs and pipes. Undefined if the job is only waiting. Steps are shown only in
 * the phase Running. Otherwise a log could show a step before the line that announces the start of training.
 */
export function plainProgress(state: JobState): string | undefined {
  const { step = 0, lossStep = step, firstStepSeconds = 0, validationSeconds = 0 } = state.report ?? {};
  const isTraining = state.phase === 'Running' && (lossStep > 0 || firstStepSeconds + validationSeconds > 1);
  const text = isTraining ? fields(state).join(', ') : startupOf(state, false)?.text;
  return text && `${state.name}: ${text}`;
}

/** The progress within a step is shown only if a step takes longer than this. */
const slowStepSeconds = 5;

/** The fields of the progress line. The most important field comes first, because a narrow terminal cuts the end. */
function fields(state: JobState): string[] {
  const { report } = state;
  if (report === undefined) return [];
  if (report.export !== undefined) return [transferText({ ...report.export, kind: 'export' })];
  // The loss is reported a little late. Show the step that the loss belongs to, instead of the newest step.
  const step = report.lossStep ?? report.step;
  const parts = isEvaluation(state) ? [] : [`step ${step}/${state.totalSteps}`];
  const { microBatches, stepSeconds } = report;
  if (microBatches !== undefined && (stepSeconds ?? Infinity) > slowStepSeconds)
    parts.push(`micro-batch ${microBatches.done}/${microBatches.total}`);
  if (report.saving) parts.push(`saving ${Math.floor((100 * report.saving.bytes) / report.saving.totalBytes)} %`);
  if (report.validationSeconds) parts.push(`validating for ${report.validationSeconds} s`);
  if (report.firstStepSeconds) parts.push(`first step running for ${report.firstStepSeconds} s`);
  if (state.epochs !== undefined && report.epoch !== undefined) {
    const epoch = Number.isInteger(state.epochs) ? Math.max(1, Math.ceil(report.epoch)) : report.epoch.toFixed(2);
    parts.push(`epoch ${epoch}/${state.epochs}`);
  }
  if (report.loss !== undefined) parts.push(`loss ${formatMetric('loss', report.loss)}`);
  if (report.tokensPerSecond !== undefined) parts.push(`${formatRate(report.tokensPerSecond)} tokens/s with padding`);
  else if (report.samplesPerSecond !== undefined) parts.push(`${formatRate(report.samplesPerSecond)} samples/s`);
  if (report.remainingSeconds !== undefined) parts.push(`${formatRoundedSeconds(report.remainingSeconds)} left`);
  if (report.modelFlopsUtilization !== undefined) parts.push(`MFU ${digits(100 * report.modelFlopsUtilization)} %`);
  const { exposedCommunicationSeconds: waited } = report;
  // A single rank reports 0.
  if (waited) {
    const share = stepSeconds ? ` (${Math.round((100 * waited) / stepSeconds)} %)` : '';
    parts.push(`exposed comm ${formatSeconds(waited)}${share}`);
  }
  return parts;
}

export function transferText(transfer: Transfer): string {
  const { bytes, totalBytes, remainingSeconds } = transfer;
  return `${describeTransfer(transfer)}, ${formatBytes(bytes)} of ${formatBytes(totalBytes)}${timeLeft(remainingSeconds)}`;
}

const timeLeft = (seconds: number | undefined) => (seconds ? `, ${formatRoundedSeconds(seconds)} left` : '');

/**
 * Describes rank 0's activities during startup, such as downloading and compiling, which can run at the same time. The
 * returned `share` is the fraction for a progress bar. It is set only if there is a single activity.
 * @param showsTime whether to include the compile time. Pass false for a log, where each new text adds a line.
 */
function startupOf(
  { phase, report, blockedBy }: JobState,
  showsTime = true,
): { text: string; share: number | undefined } | undefined {
  if ((phase !== 'Starting' && phase !== 'Restarting') || report === undefined) return undefined;
  const { compilation, download, loading, estimatedPlans, tokenizedRows, startup } = report;
  const activities: [text: string, share?: number][] = [];
  if (compilation && compilation.done < compilation.total) {
    const { done, total, seconds } = compilation;
    activities.push([`compiling, ${done}/${total} executables${showsTime ? `, ${seconds} s` : ''}`, done / total]);
  }
  if (estimatedPlans !== undefined)
    activities.push([`planning the step, ${formatCount(estimatedPlans, 'plan')} estimated`]);
  if (tokenizedRows !== undefined) activities.push([`tokenizing the data, ${tokenizedRows} rows`]);
  if (download && download.bytes < download.totalBytes)
    activities.push([transferText(download), download.bytes / download.totalBytes]);
  else if (loading) {
    const { tensors, total, remainingSeconds } = loading;
    activities.push([`loading the weights, ${tensors}/${total} tensors${timeLeft(remainingSeconds)}`, tensors / total]);
  }
  const slowest = describeSlowest(startup);
  // Name the slowest rank only after it has joined the group. Until then, its pod's status is more informative.
  const isOtherAtWork = startup?.slowestRank !== 0 && startup?.phase !== 'starting' && blockedBy === undefined;
  if (slowest !== undefined && isOtherAtWork) activities.push([slowest]);
  if (activities.length === 0) return undefined;
  return {
    text: activities.map(([text]) => text).join('; '),
    share: activities.length === 1 ? activities[0]![1] : undefined,
  };
}

function waitingText(state: JobState): string {
  if (state.blockedBy !== undefined) return state.blockedBy;
  switch (state.phase) {
    case 'Pending':
      return 'waiting for the operator';
    case 'Waiting':
      return 'waiting for other jobs';
    case 'Queued':
      return 'waiting in the queue';
    case 'Starting':
      return `starting ${formatCount(state.workers, 'worker')}, ${state.ready} ready`;
    case 'Running':
      return isEvaluation(state) ? 'the evaluation begins' : 'training begins';
    case 'Restarting':
      return `restarting, ${state.ready} of ${formatCount(state.workers, 'worker')} ready`;
    case 'Suspended':
      return 'suspended; set spec.suspend to false to resume';
    case 'Succeeded':
      return 'finished';
    case 'Failed':
      return 'failed';
  }
}

/** Formats an event as permanent lines. Transient events produce none. */
export function eventLines(event: JobEvent, state: JobState): string[] {
  switch (event.event) {
    case 'phase':
      return phaseLines(event, state);
    case 'failure':
      return isRepeated(event, state) ? [] : failureLines(event);
    case 'resize':
      return [`${event.job}: ${describeResize(event)}`];
    case 'output':
      return [event.text];
    case 'data':
      return event.messages.map((message) => `${event.job}: ${message}`);
    case 'initialWeights':
      return event.messages.map((message, at) => (at === 0 ? `${event.job}: ${message}` : `  ${message}`));
    case 'validation':
      return [`${event.job}: ${isEvaluation(state) ? formatMetrics(event.metrics) : formatValidation(event)}`];
    case 'waiting':
    case 'ephemeralModel':
      return [`${event.job}: ${event.message}`];
    case 'warning':
      return [`${event.job}: warning: ${event.message}`];
    case 'network':
      return [`${event.job}: ${networkText(event)}`];
    case 'resumed':
      return [`${event.job}: resumed from ${event.from}`];
    case 'mlflow':
      return [`${event.job}: logging to MLflow, ${event.url}`];
    case 'firstStep':
      return [`${event.job}: ${describeStartup(event.secondsByPhase)}`];
    case 'ready':
    case 'progress':
      return [];
  }
}

/** Whether another rank has already reported this failure. Ranks run the same program, and often fail alike. */
function isRepeated(failure: Extract<JobEvent, { event: 'failure' }>, { failures }: JobState): boolean {
  const first = failures.find(({ attempt, message }) => attempt === failure.attempt && message === failure.message);
  return failure.message !== '' && first !== undefined && (first.pod !== failure.pod || first.rank !== failure.rank);
}

/** Describes NCCL's network: `NCCL uses IB between 8 nodes, bus bandwidth 303 GB/s`. */
export function networkText({ name, nodes = 1, busBytesPerSecond }: Network): string {
  const route = nodes > 1 ? `NCCL uses ${name} between ${nodes} nodes` : 'NCCL runs within one node';
  return busBytesPerSecond === undefined ? route : `${route}, bus bandwidth ${digits(busBytesPerSecond / 1e9)} GB/s`;
}

function phaseLines(event: Extract<JobEvent, { event: 'phase' }>, state: JobState): string[] {
  const { job, phase, attempt, message } = event;
  // Print nothing for the phases Pending and Waiting. A separate `waiting` event says what the job waits for.
  if (isFinished(phase) || phase === 'Pending' || phase === 'Waiting') return [];
  const again = attempt > 1 ? ` (attempt ${attempt})` : '';
  switch (phase) {
    case 'Queued':
      return [`${job}: queued`];
    case 'Starting':
      return [`${job}: starting ${formatCount(state.workers, 'worker')}${again}`];
    case 'Running':
      return [
        `${job}: ${isEvaluation(state) ? 'evaluating' : 'training'} on ${formatCount(state.workers, 'worker')}${again}`,
      ];
    case 'Restarting':
      return [`${job}: restarting`];
    case 'Suspended':
      return [`${job}: suspended${message === '' ? '' : `: ${message}`}`];
  }
}

/** Formats a failure: `mnist: rank 2 failed in attempt 1 at step 40 (peerLost, exit code 10): lost a peer …`. */
export function failureLines(failure: Extract<JobEvent, { event: 'failure' }>): string[] {
  const who = failure.rank === undefined ? (failure.pod ?? 'a worker') : `rank ${failure.rank}`;
  const code = failure.exitCode === undefined ? '' : `, exit code ${failure.exitCode}`;
  const step = failure.step === undefined ? '' : ` at step ${failure.step}`;
  // The class `unknown` is uninformative, so fall back to the message.
  const known = failure.class === 'unknown' ? undefined : failureSummary(failure);
  const what = known ?? (failure.message || failure.reason);
  const more = failure.message === '' || failure.message === what ? '' : `\n${failure.message}`;
  const detail = more.replaceAll('\n', '\n  ');
  return `${failure.job}: ${who} failed in attempt ${failure.attempt}${step} (${failure.class}${code}): ${what}${detail}`.split(
    '\n',
  );
}
