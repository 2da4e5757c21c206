import { statusPath } from '@hayate/crds/credentials.ts';
import { withJobDefaults } from '@hayate/crds/job-defaults.ts';
import { podAttemptOf } from '@hayate/crds/recovery.ts';
import { mapDecimals, type Progress, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { portsOf } from '@hayate/crds/worker-ports.ts';
import { type ReportedValidation, type WorkerReport, workerReport } from '@hayate/crds/worker-report.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { ApiError, isLoginFailure } from '@hayate/operator/kube/errors.ts';
import { collectReports, type FinalReports, type ReportReading, readFinalReport } from '../final-reports.ts';
import { numbersOf } from '../progress/job-state.ts';
import { workerContainer } from '../progress/worker-log.ts';

/** How many log lines to search per rank. The final report comes last, but libraries may log a few lines after it. */
const linesWithReport = 20;
const maxConcurrentRequests = 16;

type LogReader = Pick<KubeClient, 'podLog'>;

/**
 * Returns a function that fetches rank 0's latest report through the API server's pod proxy. If the request is denied
 * or times out, the function uses the job status for the next minute. The status lags by a few seconds.
 */
export function reportsThroughApi(
  client: Pick<KubeClient, 'proxyGet'>,
  timeoutMs = 5000,
): (job: TrainingJob, pod: string) => Promise<WorkerReport | undefined> {
  let retryMs = 0;
  return async (job, pod) => {
    if (performance.now() < retryMs) return reportInStatus(job);
    const timeout = AbortSignal.timeout(timeoutMs);
    const { metrics } = portsOf(withJobDefaults(job.spec, job.status?.defaults));
    const path = statusPath(job.status?.credentials?.statusToken);
    try {
      return workerReport.parse(await client.proxyGet(job.metadata.namespace, pod, metrics, path, timeout));
    } catch (error) {
      const isDenied = error instanceof ApiError && [401, 403, 405, 501].includes(error.code);
      if (timeout.aborted || isDenied) retryMs = performance.now() + 60_000;
      return reportInStatus(job);
    }
  };
}

/** Rebuilds rank 0's report from the job's status. The operator copies the report's values into that status. */
export function reportInStatus({ metadata, status }: TrainingJob): WorkerReport | undefined {
  const { progress, attempt } = status ?? {};
  if (progress === undefined || attempt === undefined) return undefined;
  const { step, totalSteps, engine = '', weightsDigest, validation, best, stoppedEarly, network } = progress;
  const job = { uid: metadata.uid, attempt };
  const more = {
    ...(weightsDigest !== undefined && { weightsDigest }),
    ...(validation !== undefined && { validation: inNumbers(validation) }),
    ...(best !== undefined && { best: inNumbers(best) }),
    ...(progress.lossStep !== undefined && { lossStep: progress.lossStep }),
    ...(progress.sharding !== undefined && { sharding: progress.sharding }),
    ...(stoppedEarly !== undefined && { stoppedEarly }),
    ...(progress.timeToFirstStep && { timeToFirstStep: numbersOf(progress.timeToFirstStep) }),
    ...(progress.resumedFrom !== undefined && { resumedFrom: progress.resumedFrom }),
    ...(progress.mlflowRun !== undefined && { mlflowRun: progress.mlflowRun }),
    ...(progress.saving && { saving: progress.saving }),
    ...(progress.export && { export: progress.export }),
    ...(network?.busBytesPerSecond !== undefined && {
      network: { ...network, busBytesPerSecond: Number(network.busBytesPerSecond) },
    }),
  };
  return { job, step, totalSteps, engine, ...mapDecimals(progress, Number), ...more };
}

function inNumbers({ step, metrics }: NonNullable<Progress['validation']>): ReportedValidation {
  return { step, metrics: numbersOf(metrics) };
}

/** Reads the final reports of a job from its pods' logs. Skips pods that no longer exist. */
export async function readFinalReports(client: LogReader, job: TrainingJob): Promise<FinalReports> {
  const replicas = job.status?.elastic?.replicas ?? job.spec.workers.replicas;
  const readings: ReportReading[] = [];
  for (let first = 0; first < replicas; first += maxConcurrentRequests) {
    const workers = Array.from({ length: Math.min(maxConcurrentRequests, replicas - first) }, (_, i) => first + i);
    const ofPods = await Promise.all(workers.map((worker) => reportsInLog(client, job, podOf(job, worker))));
    readings.push(...ofPods.flat());
  }
  return collectReports(readings);
}

async function reportsInLog(client: LogReader, job: TrainingJob, pod: string): Promise<ReportReading[]> {
  const { processesPerWorker } = job.spec.workers;
  try {
    const lines = await fetchLogTail(client, job, pod, linesWithReport * processesPerWorker);
    const reportLines = lines.filter(hasReport).slice(-processesPerWorker);
    return reportLines.map((line) => readFinalReport(`a report in the log of ${pod}`, () => JSON.parse(line).report));
  } catch (error) {
    if (error instanceof ApiError && error.code === 404) return [];
    const problem = `cannot read the log of ${pod}, which has its report: ${(error as Error).message}`;
    // An open watch outlasts an expired login, so the CLI can see a job end although it can send no new request.
    const isLoggedOut = isLoginFailure(error) || (error instanceof ApiError && error.code === 401);
    const advice = 'log in with kubectl, and run this command again, unless the manifest has generateName';
    return [{ problem: isLoggedOut ? `${problem}; ${advice}` : problem }];
  }
}

/** Goes by the text, so that a line that was cut off counts as an unreadable report. */
const hasReport = (line: string) => line.includes('"report":{"');

const podOf = ({ metadata, status }: TrainingJob, worker: number) =>
  `${metadata.name}-w${worker}-a${podAttemptOf({ attempt: 1, ...status }, worker)}`;

/** The last lines of a worker's log. Empty if the log is unavailable. */
export function readPodLogTail(client: LogReader, job: TrainingJob, pod: string, lines: number): Promise<string[]> {
  return fetchLogTail(client, job, pod, lines).catch(() => []);
}

async function fetchLogTail(client: LogReader, job: TrainingJob, pod: string, lines: number): Promise<string[]> {
  const read = () => client.podLog(job.metadata.namespace, pod, workerContainer(job), lines);
  // Retry once, because the first request may have used a connection that broke while it was idle.
  const text = await read().catch(read);
  return text.split('\n').filter((line) => line !== '');
}
