import { join } from 'node:path';
import { isS3Url } from '@hayate/crds/checkpoint.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type FinalReport, recyclingComparison } from '@hayate/crds/worker-report.ts';
import {
  describeRecycling,
  describeSchedules,
  formatBytes,
  formatCount,
  formatInteger,
  formatMetrics,
  formatPercent,
  formatRate,
  formatSeconds,
  quoted,
} from '@hayate/worker/format.ts';
import { reportUrl } from '@hayate/worker/inspect/model.ts';
import { delayCauseLabels } from '../delay-causes.ts';
import type { FinalReports } from '../final-reports.ts';
import { memoryRequest, sentencesOf, shellQuote } from '../format.ts';
import { sharedVolume } from '../run-directory.ts';
import type { FollowedJob } from './follow.ts';
import { failureSummary, isFinished, type JobState, lastRootCause, unrecoverableFailure } from './job-state.ts';
import { networkText } from './view.ts';

/** The result of a job. `seconds` counts from the job's creation. */
export interface JobResult extends FinalReports {
  state: JobState;
  seconds: number;
  message: string;
}

export function resultOf(
  { job, state, gone, unrunnableDependency }: FollowedJob,
  seconds: number,
  reports: FinalReports,
): JobResult {
  const failed = job.status?.conditions?.find((c) => c.type === 'Failed' && c.status === 'True');
  const unrecoverable = unrecoverableFailure(state);
  const stranded = unrunnableDependency && `the job depends on job ${unrunnableDependency}, which failed`;
  const message = gone ? 'the job was deleted' : (failed?.message ?? unrecoverable?.message ?? stranded ?? '');
  const ended = isFinished(state.phase) ? state : { ...state, phase: 'Failed' as const };
  return { state: ended, seconds, message, ...reports };
}

export function findResult<T extends Pick<JobResult, 'state'>>(
  results: readonly T[],
  { metadata: { name, namespace } }: Pick<TrainingJob, 'metadata'>,
): T | undefined {
  return results.find(({ state }) => state.name === name && state.namespace === namespace);
}

export function exitStatus(results: readonly JobResult[]): number {
  return results.every(({ state }) => state.phase === 'Succeeded') ? 0 : 1;
}

export function reportLines(result: JobResult, shown: (path: string) => string = (path) => path): string[] {
  const { state, seconds, ranks, unreadable } = result;
  const first = ranks[0];
  if (state.phase !== 'Succeeded') {
    // The job's message may quote the error of the failed worker. Remove that quote, since it was already printed.
    const printed = lastRootCause(state.failures)?.message ?? '';
    const message = printed === '' ? result.message : result.message.replace(`: ${printed}`, '');
    return [`${state.name} failed after ${formatSeconds(seconds)}${message === '' ? '' : `: ${message}`}`];
  }
  if (first === undefined) {
    const finished = `${state.name} finished in ${formatSeconds(seconds)}`;
    return unreadable.length > 0
      ? [finished, ...unreadableRows(unreadable)]
      : [`${finished}; its workers left no report`];
  }
  const { sharding = 'None' } = state.report ?? {};
  return [
    headline(result, first),
    '',
    row('training', trainingText(state, first)),
    // If the job finished before its dataset summaries were printed, show the summaries here.
    ...(state.data ? [] : (first.data ?? [])).map((message, at) => row(at === 0 ? 'datasets' : '', message)),
    ...dataRows(ranks),
    ...initialWeightsRows(state, first),
    ...validationRows(state, first),
    ...completionRows(first),
    row('weights', weightsText(first, result)),
    ...unreadableRows(unreadable),
    ...communicationRows(first, ranks),
    ...memoryRows(first, ranks),
    ...(sharding === 'None' ? [] : [row('sharding', sharding)]),
    row('restarts', state.restarts === 0 ? 'none' : restartsText(state)),
    ...(first.warnings ?? []).map(({ message }) => row('warning', message)),
    ...(first.mlflowRun === undefined ? [] : [row('MLflow', first.mlflowRun)]),
    ...modelRows(state, first, shown),
    ...resultRows(state, first, shown),
  ];
}

/** Shows only the first problem, because all reports of a job tend to have the same one. `--json` lists them all. */
function unreadableRows([first, ...others]: readonly string[]): string[] {
  if (first === undefined) return [];
  const more =
    others.length === 0 ? [] : [row('', `${formatCount(others.length, 'other report')} cannot be read either`)];
  return [row('reports', first), ...more];
}

function accuracyOf({ validation }: FinalReport): number | undefined {
  return validation?.metrics['accuracy'];
}

function headline({ state, seconds }: JobResult, first: FinalReport): string {
  const accuracy = accuracyOf(first);
  const suffix = accuracy === undefined ? '' : `: ${formatPercent(accuracy)} accuracy on validation data`;
  return `${state.name} finished in ${formatSeconds(seconds)}${suffix}`;
}

function trainingText(state: JobState, first: FinalReport): string {
  if (first.steps === 0) return `none, since steps is 0; no model is saved (${engineText(first)})`;
  const loss = first.loss === undefined ? '' : `, last loss ${first.loss.toFixed(4)}`;
  const { steps, seconds } = first.trained;
  const rate = seconds > 0 ? `, ${formatSeconds(seconds / Math.max(1, steps))} per step` : '';
  const trainedTokens = steps * (first.tokensPerStep ?? 0);
  const tokens = trainedTokens > 0 && seconds > 0 ? `, ${formatRate(trainedTokens / seconds)} tokens/s` : '';
  return `${formatCount(first.steps, 'step')} of ${formatCount(state.globalBatchSize, 'sample')}${rate}${tokens}${loss} (${engineText(first)})`;
}

/** Data stalls below this fraction of the training time are not reported. */
const minDataShare = 0.1;

/** Reports the rank that waited longest for data, because all other ranks wait for that rank in the all-reduce. */
function dataRows(ranks: readonly FinalReport[]): string[] {
  const waits = ranks.flatMap(({ rank, trained: { steps, seconds, dataSeconds } }) =>
    dataSeconds > minDataShare * seconds ? [{ rank, mean: dataSeconds / steps, share: dataSeconds / seconds }] : [],
  );
  const [slowest] = waits.toSorted((a, b) => b.mean - a.mean);
  if (slowest === undefined) return [];
  const { rank, mean, share } = slowest;
  const time = `${formatSeconds(mean)} per step for data loading (${formatPercent(share)} of the time)`;
  return [row('data', `rank ${rank} waited ${time}`)];
}

/** Formats the messages about the initial weights. If they were printed earlier, repeats only the first message. */
function initialWeightsRows(state: JobState, { initialWeights = [] }: FinalReport): string[] {
  const messages = state.initialWeights === undefined ? initialWeights : initialWeights.slice(0, 1);
  return messages.map((message, at) => row(at === 0 ? 'start' : '', message));
}

function validationRows({ totalSteps }: JobState, report: FinalReport): string[] {
  const { steps, validation, sources = [], best, stoppedEarly } = report;
  if (validation === undefined) return [];
  const when = best?.step === 0 ? 'before training' : `best after step ${best?.step}`;
  const better =
    best === undefined || best.step === validation.step ? [] : [row('', `${when}: ${formatMetrics(best.metrics)}`)];
  const stopped = `early, after ${formatInteger(steps)} of ${formatCount(totalSteps, 'step')}: ${stoppedEarly}`;
  return [
    row('validation', formatMetrics(validation.metrics)),
    ...sources.map(({ source, name, metrics }) => row('', `source ${source} (${name}): ${formatMetrics(metrics)}`)),
    ...better,
    ...(stoppedEarly === undefined ? [] : [row('stopped', stopped)]),
  ];
}

function completionRows({ completion, completions = [] }: FinalReport): string[] {
  const texts = [completion ?? {}, ...completions].flatMap((each) => Object.entries<string | undefined>(each));
  return texts.map(([name, text = '']) => row(name, quoted(text.trim())));
}

function modelRows({ isModelPersistent }: JobState, report: FinalReport, shown: (path: string) => string): string[] {
  const { model, best } = report;
  if (model === undefined) return [];
  if (isModelPersistent === false)
    return [row('model', 'lost with its pod; set checkpoint.volumeClaimName to keep it')];
  return [
    row('model', shown(model)),
    ...(hasEarlierBest(report) ? [row('', `the best model (step ${best?.step}) is in the subdirectory best`)] : []),
  ];
}

function resultRows({ isModelPersistent }: JobState, report: FinalReport, shown: (path: string) => string): string[] {
  const { privatePage, rowResults } = report;
  if (privatePage === undefined) return [];
  if (isModelPersistent === false)
    return [row('report', 'lost with its pod; set checkpoint.volumeClaimName to keep it')];
  return [row('report', shown(privatePage)), ...(rowResults === undefined ? [] : [row('rows', shown(rowResults))])];
}

function engineText({ engine, device, precision }: FinalReport): string {
  const matmuls = { float32: '', tf32: ', matmul precision TF32', bfloat16: ', bfloat16 mixed precision' }[precision];
  return `engine ${engine}${device === 'gpu' ? ' on a GPU' : ''}${matmuls}`;
}

function weightsText({ worldSize }: FinalReport, { ranks, unreadable }: FinalReports): string {
  const digests = new Set(ranks.map((r) => r.weightsDigest));
  const [digest = ''] = digests;
  if (digests.size > 1) {
    return `DIFFER between ranks: ${ranks.map((r) => `rank ${r.rank} ${r.weightsDigest.slice(0, 12)}`).join(', ')}`;
  }
  if (ranks.length < worldSize) {
    const others = unreadable.length > 0 ? 'the others left no readable report' : 'the others left no report';
    return `${digest.slice(0, 16)}, the same on ${ranks.length} of ${worldSize} ranks; ${others}`;
  }
  return ranks.length === 1 ? digest.slice(0, 16) : `${digest.slice(0, 16)}, identical on all ${ranks.length} ranks`;
}

function communicationRows(first: FinalReport, ranks: readonly FinalReport[]): string[] {
  const { bytesByCollective, bucketsByCollective, network, networkBytes, schedule } = first.communication;
  const used = Object.entries(bytesByCollective).filter(([, bytes]) => bytes > 0);
  const sent = used.map(([collective, bytes]) => {
    const buckets = bucketsByCollective[collective];
    return `${collective} ${formatBytes(bytes)}${buckets === undefined ? '' : ` in ${formatCount(buckets, 'bucket')}`}`;
  });
  const { steps } = first.trained;
  // The last attempt has trained no step if the job only evaluates, or was stopped in its final validation.
  if (steps === 0) return [];
  if (sent.length === 0) return [row('all-reduce', 'none (single rank)')];
  const scope = steps < first.steps ? `rank 0, in the last ${formatCount(steps, 'step')}` : 'rank 0';
  const totalBytes = used.reduce((sum, [, bytes]) => sum + bytes, 0);
  const usesLinksWithinPod = networkBytes !== undefined && networkBytes < totalBytes;
  const { limits } = first.communication;
  return [
    row('all-reduce', `${sent.join(', ')} (${scope})`),
    ...(usesLinksWithinPod ? [row('', `${formatBytes(networkBytes)} of that crossed the network between pods`)] : []),
    row('', exposedText(ranks)),
    ...(limits === undefined ? [] : [row('', slowdownText(limits))]),
    ...(schedule === undefined ? [] : [row('schedule', describeSchedules(schedule))]),
    ...(network?.nodes === undefined ? [] : [row('network', networkText(network))]),
    ...sentencesOf(network?.advice).map((sentence, at) => row(at === 0 ? 'advice' : '', sentence)),
  ];
}

/** Describes the rank that waited longest for the other ranks. That rank is the fastest one, and not a straggler. */
function exposedText(ranks: readonly FinalReport[]): string {
  const [longest] = ranks.toSorted((a, b) => b.communication.exposedSeconds - a.communication.exposedSeconds);
  const { rank, trained, communication } = longest!;
  const perStep = formatSeconds(communication.exposedSeconds / Math.max(1, trained.steps));
  const share =
    trained.seconds > 0 ? ` (${formatPercent(communication.exposedSeconds / trained.seconds)} of the time)` : '';
  return `${perStep} exposed communication per step${share}; rank ${rank} waited longest`;
}

type Limits = NonNullable<FinalReport['communication']['limits']>;

/** The time of the last recorded step, divided by its lower bound. */
function slowdownOf({ stepLowerBoundSeconds, causes = {} }: Limits): number {
  const delaySeconds = Object.values(causes).reduce((sum, seconds) => sum + seconds, 0);
  return 1 + delaySeconds / stepLowerBoundSeconds;
}

function slowdownText(limits: Limits): string {
  const ratio = slowdownOf(limits);
  if (ratio < 1.01) return 'the last recorded step was within 1 % of its lower bound';
  const delays = Object.entries(delayCauseLabels).map(([cause, label]) => ({
    label,
    seconds: limits.causes?.[cause] ?? 0,
  }));
  const largest = delays.toSorted((a, b) => b.seconds - a.seconds)[0]!;
  return `the last recorded step took ${ratio.toFixed(2)} times its lower bound; main cause: ${largest.label}`;
}

function memoryRows(first: FinalReport, ranks: readonly FinalReport[]): string[] {
  const { predictedPeakBytes } = first.memory;
  const measured = Math.max(...ranks.map((r) => r.memory.measuredPeakBytes));
  const comparison =
    measured === predictedPeakBytes
      ? 'exactly as planned'
      : `planned ${first.device === 'gpu' ? 'at most ' : ''}${formatBytes(predictedPeakBytes)}`;
  const host = hostMemory(ranks);
  const recycling = recyclingComparison.safeParse(first.memory).data;
  return [
    row('memory', `${formatBytes(measured)} peak, ${comparison}`),
    ...deviceRow(ranks, predictedPeakBytes),
    ...(recycling === undefined ? [] : [row('recycling', describeRecycling(recycling))]),
    ...(host
      ? [
          row(
            'host',
            `${formatBytes(host.peakBytes)} peak resident per rank; request ${memoryRequest(host.podRequestBytes)} of memory per pod`,
          ),
        ]
      : []),
  ];
}

/**
 * Returns the highest peak of host memory among the ranks, and a suggested memory request for a pod. The request is at
 * least 110 % of that peak times the number of ranks per pod.
 */
function hostMemory(ranks: readonly FinalReport[]): { peakBytes: number; podRequestBytes: number } | undefined {
  const hosts = ranks.flatMap(({ memory }) => memory.host ?? []);
  if (hosts.length === 0) return undefined;
  const requests = hosts.flatMap((host) => [host.podRequestBytes, Math.ceil(1.1 * host.ranksPerPod * host.peakBytes)]);
  return { peakBytes: Math.max(...hosts.map(({ peakBytes }) => peakBytes)), podRequestBytes: Math.max(...requests) };
}

/** Formats a row that compares the peak of the GPU allocator with `predictedBytes`, which should be an upper bound. */
function deviceRow(ranks: readonly FinalReport[], predictedBytes: number): string[] {
  const bytes = devicePeakBytes(ranks);
  if (bytes === undefined) return [];
  const beyond = `${formatPercent(Math.abs(bytes / predictedBytes - 1))} ${bytes > predictedBytes ? 'above' : 'below'} the plan`;
  return [row('', `${formatBytes(bytes)} in the GPU allocator, including workspaces: ${beyond}`)];
}

function devicePeakBytes(ranks: readonly FinalReport[]): number | undefined {
  const known = ranks.flatMap(({ memory }) => memory.devicePeakBytes ?? []);
  return known.length === 0 ? undefined : Math.max(...known);
}

function restartsText(state: JobState): string {
  const last = lastRootCause(state.failures);
  if (last === undefined) return String(state.restarts);
  const who = last.rank === undefined ? (last.pod ?? 'a worker') : `rank ${last.rank}`;
  const known = failureSummary(last);
  return `${state.restarts}; last cause: ${who} ${known ?? `(${last.message})`}`;
}

function row(name: string, text: string): string {
  return `  ${name.padEnd(12)}${text}`;
}

/** Whether a job's best model is trained, but is not its last. The model of step 0 may have a random head. */
const hasEarlierBest = ({ best, validation }: Partial<FinalReport> = {}) =>
  best !== undefined && best.step > 0 && best.step !== validation?.step;

/** Whether no validation has beaten the one before training. */
export const didNotImprove = ({ best, validation }: Partial<FinalReport> = {}) =>
  best?.step === 0 && validation !== undefined && validation.step > 0;

/**
 * Returns the command that exports a job's best model. For a causal language model, adds a command that serves it.
 * @param source the arguments of `hayate export` that identify the job
 */
export function exportCommands(name: string, source: string, report: FinalReport | undefined): string[] {
  const { isAdapter = false, isCausal = false } = report?.fineTuned ?? {};
  const command = `  npx hayate export ${source}${isAdapter ? ' --merge' : ''}`;
  const explanation = `  (the best model, of step ${report?.best?.step}; without --best, the last, of step ${report?.steps})`;
  return [
    ...(hasEarlierBest(report) ? [`${command} --best`, explanation] : [command]),
    ...(didNotImprove(report) ? ['  (the last model, although training did not help)'] : []),
    ...(isCausal ? [`  vllm serve ./${name} --served-model-name ${name}`] : []),
  ];
}

/** Formats the hints at the end of a run. The report URLs come last, because terminals make them clickable. */
export function nextSteps(
  kind: 'start' | 'run',
  directory: string,
  results: readonly JobResult[],
  isInDefaultDirectory = true,
): string[] {
  const pages = results.flatMap(({ ranks }) => {
    const url = reportUrl(ranks[0] ?? {});
    return url === undefined ? [] : [`  ${url}`];
  });
  const isExplained = results.some(({ ranks }) => ranks[0]?.communication.limits?.causes !== undefined);
  const hasCurves = results.length === 0 || results.some(({ ranks }) => ranks[0]?.steps !== 0);
  const volume = kind === 'run' ? sharedVolume : 'volume';
  const first = results[0]?.ranks[0]?.model ?? '';
  const logs = isS3Url(first) ? first.replace(/\/models\/[^/]+\/[^/]+$/, '') : join(directory, volume, 'checkpoints');
  const exports = results.flatMap(({ state: { name }, ranks }) => {
    const fineTuned = ranks[0]?.fineTuned;
    // `hayate export NAME` searches only the default directory. If the run is elsewhere, pass its directory instead.
    const source = isInDefaultDirectory ? name : shellQuote(directory);
    const heading = `To export ${fineTuned?.isCausal ? 'and serve ' : ''}${name}`;
    return fineTuned || hasEarlierBest(ranks[0]) ? [heading, ...exportCommands(name, source, ranks[0]), ''] : [];
  });
  return [
    ...exports,
    'Where to look next',
    `  logs, reports and checkpoints of this run   ${directory}`,
    ...(hasCurves ? [`  curves in TensorBoard                       tensorboard --logdir ${logs}`] : []),
    ...(isExplained ? [`  step time breakdown                         npx hayate explain ${directory}`] : []),
    '  a local cluster for kubectl                 npx hayate up',
    '  train your own model                        npx hayate help run',
    ...(pages.length === 0 ? [] : ['', reportPrompts[kind], ...pages]),
  ];
}

const reportPrompts = {
  start: 'Open this in a browser and draw a digit: the model that you just trained will classify it',
  run: 'Open this in a browser to see the report',
};

export function finishedEvent(result: JobResult): object {
  const { state, seconds, ranks } = result;
  const first = ranks[0];
  const largest = (of: (report: FinalReport) => number) => (first === undefined ? null : Math.max(...ranks.map(of)));
  return {
    event: 'finished',
    job: state.name,
    namespace: state.namespace,
    phase: state.phase,
    message: result.message,
    seconds,
    steps: first?.steps ?? state.report?.step ?? 0,
    initialWeights: first?.initialWeights ?? null,
    data: first?.data ?? null,
    loss: first?.loss ?? null,
    accuracy: (first && accuracyOf(first)) ?? null,
    validation: first?.validation ?? null,
    best: first?.best ?? null,
    ...(first?.sources && { sources: first.sources }),
    ...(first?.privatePage && { privatePage: first.privatePage }),
    ...(first?.rowResults && { rowResults: first.rowResults }),
    completion: first?.completion ?? null,
    ...(first?.completions && { completions: first.completions }),
    stoppedEarly: first?.stoppedEarly ?? null,
    ranks: ranks.map((r) => ({ rank: r.rank, weightsDigest: r.weightsDigest })),
    ...(result.unreadable.length > 0 && { unreadableReports: result.unreadable }),
    communication: {
      network: first?.communication.network ?? null,
      slowdown: first?.communication.limits ? slowdownOf(first.communication.limits) : null,
      bytesByCollective: first?.communication.bytesByCollective ?? {},
      networkBytes: first?.communication.networkBytes ?? null,
      bucketsByCollective: first?.communication.bucketsByCollective ?? {},
      exposedSeconds: largest((r) => r.communication.exposedSeconds),
      reasons: first?.communication.reasons ?? [],
      schedule: first?.communication.schedule ?? null,
    },
    memory: {
      predictedPeakBytes: largest((r) => r.memory.predictedPeakBytes),
      measuredPeakBytes: largest((r) => r.memory.measuredPeakBytes),
      withRecyclingBytes: first?.memory.withRecyclingBytes ?? null,
      withoutRecyclingBytes: first?.memory.withoutRecyclingBytes ?? null,
      devicePeakBytes: devicePeakBytes(ranks) ?? null,
      host: hostMemory(ranks) ?? null,
    },
    restarts: state.restarts,
    warnings: first?.warnings ?? [],
    engine: first?.engine ?? state.report?.engine ?? null,
    device: first?.device ?? null,
    precision: first?.precision ?? null,
  };
}
