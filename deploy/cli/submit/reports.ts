import type { Progress, TrainingJob } from '@hayate/crds/trainingjob.ts';
import {
  type FinalReport,
  finalReport,
  type ReportedValidation,
  telemetryPort,
  type WorkerReport,
  workerReport,
} from '@hayate/crds/worker-config.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';

/** The worker's container where the template names none. */
const defaultContainer = 'worker';
/** A worker logs its report last, but its libraries may still log a few lines after it. */
const linesWithReport = 20;
const maxConcurrentRequests = 16;

type LogReader = Pick<KubeClient, 'podLog'>;

/**
 * Returns a function that reads rank 0's newest report from its pod, through the API server. If the server refuses that, or does not answer in
 * time because a network policy keeps it away from workers, the function reads the job's status from then on, which is some seconds older.
 */
export function reportsThroughApi(
  client: Pick<KubeClient, 'askPod'>,
  answerMs = 5000,
): (job: TrainingJob, pod: string) => Promise<WorkerReport | undefined> {
  let isRefused = false;
  return async (job, pod) => {
    if (isRefused) return reportInStatus(job);
    const late = AbortSignal.timeout(answerMs);
    try {
      return workerReport.parse(await client.askPod(job.metadata.namespace, pod, telemetryPort, '/status', late));
    } catch (error) {
      isRefused = late.aborted || (error instanceof ApiError && [401, 403, 405, 501].includes(error.code));
      return reportInStatus(job);
    }
  };
}

/** Rank 0's report as the operator copied it into the job's status. */
export function reportInStatus({ metadata, status }: TrainingJob): WorkerReport | undefined {
  const { progress, attempt } = status ?? {};
  if (progress === undefined || attempt === undefined) return undefined;
  const { step, totalSteps, engine = '', weightsDigest, validation, best, stoppedEarly } = progress;
  const figures = Object.entries({
    loss: progress.loss,
    samplesPerSecond: progress.samplesPerSecond,
    stepSeconds: progress.stepSeconds,
    exposedCommunicationSeconds: progress.exposedCommunicationSeconds,
    shortestStepSeconds: progress.shortestStepSeconds,
  }).flatMap(([name, text]) => (text === undefined ? [] : [[name, Number(text)]]));
  const job = { uid: metadata.uid, attempt };
  const more = {
    ...(weightsDigest !== undefined && { weightsDigest }),
    ...(validation !== undefined && { validation: inNumbers(validation) }),
    ...(best !== undefined && { best: inNumbers(best) }),
    ...(stoppedEarly !== undefined && { stoppedEarly }),
  };
  return { job, step, totalSteps, engine, ...Object.fromEntries(figures), ...more };
}

function inNumbers({ step, metrics }: NonNullable<Progress['validation']>): ReportedValidation {
  return { step, metrics: Object.fromEntries(Object.entries(metrics).map(([name, text]) => [name, Number(text)])) };
}

/** Final reports of a job's ranks, in order. Ranks whose logs cannot be read any more are left out. */
export async function readFinalReports(client: LogReader, job: TrainingJob): Promise<FinalReport[]> {
  const { replicas, processesPerWorker } = job.spec.workers;
  const found: FinalReport[] = [];
  for (let first = 0; first < replicas; first += maxConcurrentRequests) {
    const workers = Array.from({ length: Math.min(maxConcurrentRequests, replicas - first) }, (_, i) => first + i);
    const logs = await Promise.all(
      workers.map((worker) => endOfPodLog(client, job, podOf(job, worker), linesWithReport * processesPerWorker)),
    );
    found.push(...logs.flatMap((lines) => lines.flatMap(reportInLine).slice(-processesPerWorker)));
  }
  return found.sort((a, b) => a.rank - b.rank);
}

const podOf = ({ metadata, status }: TrainingJob, worker: number) =>
  `${metadata.name}-w${worker}-a${status?.attempt ?? 1}`;

/** The last lines of a worker's log; none if it cannot be read. */
export async function endOfPodLog(client: LogReader, job: TrainingJob, pod: string, lines: number): Promise<string[]> {
  const container = job.spec.workers.template?.spec?.containers?.[0]?.name ?? defaultContainer;
  const text = await client.podLog(job.metadata.namespace, pod, container, lines).catch(() => '');
  return text.split('\n').filter((line) => line !== '');
}

function reportInLine(line: string): FinalReport[] {
  try {
    const parsed = finalReport.safeParse((JSON.parse(line) as { report?: unknown } | null)?.report);
    return parsed.success ? [parsed.data] : [];
  } catch {
    return [];
  }
}
