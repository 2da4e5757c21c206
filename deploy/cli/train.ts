import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type Cluster, startCluster } from '@hayate/local/cluster.ts';
import { configurationResource } from '@hayate/local/kubelet/inputs/configuration.ts';
import { leftOutSentence } from '@hayate/local/kubelet/inputs/left-out.ts';
import { isAlreadyExists } from '@hayate/operator/kube/errors.ts';
import type { KubeObject, Resource } from '@hayate/operator/kube/object.ts';
import type { OfferedGpus } from '@hayate/worker/inspect/gpus.ts';
import { logTail, shownPath } from './format.ts';
import { refuseMissingGpus } from './gpus.ts';
import { type Configuration, type Manifest, refuseMissingConfiguration } from './manifest.ts';
import { jsonOutput, type Output, peopleOutput, type Terminal } from './output.ts';
import { directReports } from './progress/direct-reports.ts';
import { type FollowedJob, followJobs } from './progress/follow.ts';
import { hopelessFailure, lastCause } from './progress/job-state.ts';
import { exitStatus, type JobResult, nextSteps, resultOf } from './progress/report.ts';
import { fileLog, freshRun } from './run-directory.ts';
import { endOfLog, readReports } from './run-results.ts';

export interface TrainRequest {
  kind: 'start' | 'run';
  jobs: readonly Manifest[];
  /** Created before the jobs, which take their environment from it. */
  configuration: readonly Configuration[];
  /** Runs are made in `<directory>/runs`. */
  directory: string;
  json: boolean;
  /** Leave the cluster up after the end. */
  keep: boolean;
}

/** How long workers may take to end: at the end of a run, and after Ctrl-C, when a person waits. */
const graceMs = { finished: 3000, interrupted: 1500 };
const tailLines = 12;

/**
 * Starts a cluster, trains the jobs, prints a report and stops everything.
 * @param offered GPUs of this machine
 * @returns the exit status: 0 all succeeded, 1 not all, 130 interrupted. Throws CommandProblem if GPUs are missing
 */
export async function train(
  request: TrainRequest,
  terminal: Terminal,
  signal: AbortSignal,
  offered: OfferedGpus,
): Promise<number> {
  refuseMissingGpus(request.jobs, offered.gpus);
  refuseMissingConfiguration(request.jobs, request.configuration);
  const output = request.json ? jsonOutput(terminal) : peopleOutput(terminal);
  const run = freshRun(request.directory, request.kind, terminal.now(), terminal.pid);
  let cluster: Cluster | undefined;
  const results: JobResult[] = [];
  for (const { name, object } of request.jobs) {
    for (const sentence of leftOutSentence(object.spec.workers.template, existsSync))
      output.notice(`${name}: ${sentence}`);
  }
  try {
    const log = fileLog(join(run.path, 'cluster.log'));
    cluster = await startCluster({ directory: run.path, ...offered, log, signal });
    output.cluster(cluster);
    await trainOn(cluster, request, output, terminal, signal, results);
    if (request.keep && !signal.aborted) {
      output.notice(`the cluster stays up until Ctrl-C: export KUBECONFIG=${cluster.kubeconfigPath}`);
      if (!signal.aborted) await once(signal, 'abort');
      return exitStatus(results);
    }
    return signal.aborted ? 130 : exitStatus(results);
  } finally {
    const interrupted = signal.aborted && !request.keep;
    if (interrupted) output.notice('stopping the workers …');
    await cluster?.close(interrupted ? graceMs.interrupted : graceMs.finished);
    run.release();
    const shown = shownPath(run.path, terminal.cwd);
    const last = interrupted
      ? [`stopped; nothing is left running. Logs: ${shown}`]
      : nextSteps(request.kind, shown, results);
    if (cluster !== undefined || interrupted) output.end(last, interrupted);
  }
}

/** Puts the result of each job into `results` when it has ended. */
async function trainOn(
  cluster: Cluster,
  { jobs, configuration }: TrainRequest,
  output: Output,
  terminal: Terminal,
  signal: AbortSignal,
  results: JobResult[],
): Promise<void> {
  const startedMs = terminal.now();
  const finish = (followed: FollowedJob) => {
    const ranks = readReports(cluster.directory, followed.job.metadata.uid);
    const result = resultOf(followed, (terminal.now() - startedMs) / 1000, ranks);
    results.push(result);
    output.finished(result, failureTail(result, cluster.directory));
  };
  const created: TrainingJob[] = [];
  for (const object of configuration) {
    await apply(cluster, configurationResource(object.kind), object);
  }
  for (const { object } of jobs) created.push(await apply(cluster, resource, object));
  await followJobs({
    client: cluster.client,
    jobs: created,
    signal,
    readReport: directReports(cluster.client),
    isHopeless: (state) => hopelessFailure(state) !== undefined,
    now: () => terminal.now(),
    random: () => terminal.random(),
    onEvent: (event, state) => output.event(event, state),
    onTick: (states) => output.tick(states),
    onEnd: finish,
  });
}

/** Creates an object, and its namespace if that does not exist. */
async function apply<T extends KubeObject>(cluster: Cluster, resource: Resource, object: T): Promise<T> {
  const { namespace = 'default' } = object.metadata;
  const made = { apiVersion: 'v1', kind: 'Namespace', metadata: { name: namespace } };
  await cluster.client.create({ group: '', version: 'v1', plural: 'namespaces' }, made).catch((error: unknown) => {
    if (!isAlreadyExists(error)) throw error;
  });
  return cluster.client.create<T>(resource, { ...object, metadata: { ...object.metadata, namespace } });
}

/** The end of the log of the worker that failed first. */
function failureTail({ state }: JobResult, directory: string): string[] {
  const pod = state.phase === 'Failed' ? lastCause(state.failures)?.pod : undefined;
  const log = pod === undefined ? undefined : endOfLog(directory, state.namespace, pod, tailLines);
  return log === undefined ? [] : logTail(`${pod} (${log.path})`, log.lines);
}
