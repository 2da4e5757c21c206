import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { isManagedExternally } from '@hayate/crds/managed-by.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { type Cluster, startCluster } from '@hayate/local/cluster.ts';
import { configurationResource } from '@hayate/local/kubelet/inputs/configuration.ts';
import { ignoredFieldsWarning } from '@hayate/local/kubelet/inputs/ignored-fields.ts';
import { isAlreadyExists } from '@hayate/operator/kube/errors.ts';
import type { KubeObject, Resource } from '@hayate/operator/kube/object.ts';
import type { OfferedGpus } from '@hayate/worker/inspect/gpus.ts';
import { CommandError } from './command-error.ts';
import { displayPath, logTail } from './format.ts';
import { requireGpus } from './gpus.ts';
import { type Configuration, type Manifest, requireConfiguration } from './manifest.ts';
import { jsonOutput, type Output, type Terminal, textOutput } from './output.ts';
import { directReports } from './progress/direct-reports.ts';
import { type FollowedJob, followJobs } from './progress/follow.ts';
import { lastRootCause, unrecoverableFailure } from './progress/job-state.ts';
import { exitStatus, type JobResult, nextSteps, resultOf } from './progress/report.ts';
import { createRunDirectory, fileLog } from './run-directory.ts';
import { readLogTail, readReports } from './run-results.ts';

export interface TrainRequest {
  kind: 'start' | 'run';
  jobs: readonly Manifest[];
  /** ConfigMaps and Secrets, created before the jobs that reference them. */
  configuration: readonly Configuration[];
  /** Runs are created in `<directory>/runs`. */
  directory: string;
  json: boolean;
  /** Keep the cluster running after the jobs finish. */
  keep: boolean;
}

/** Termination grace period of workers. It is shorter after Ctrl-C, because the user is waiting. */
const graceMs = { finished: 3000, interrupted: 1500 };
const tailLines = 12;

/**
 * Starts a local cluster, runs the jobs, prints a report and shuts down.
 * @param offered GPUs of this machine
 * @returns the exit status: 0 if all succeeded, 1 if any failed, 130 if interrupted
 * @throws CommandError if there are not enough GPUs, or another controller manages a job
 */
export async function train(
  request: TrainRequest,
  terminal: Terminal,
  signal: AbortSignal,
  offered: OfferedGpus,
): Promise<number> {
  requireOwnJobs(request.jobs);
  requireGpus(request.jobs, offered.gpus);
  requireConfiguration(request.jobs, request.configuration);
  const output = request.json ? jsonOutput(terminal) : textOutput(terminal);
  const run = createRunDirectory(request.directory, request.kind, terminal.now(), terminal.pid);
  let cluster: Cluster | undefined;
  const results: JobResult[] = [];
  for (const { name, object } of request.jobs) {
    for (const message of ignoredFieldsWarning(object.spec.workers.template, existsSync))
      output.notice(`${name}: ${message}`);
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
    const shown = displayPath(run.path, terminal.cwd);
    const last = interrupted
      ? [`stopped; nothing is left running. Logs: ${shown}`]
      : nextSteps(request.kind, shown, results);
    if (cluster !== undefined || interrupted) output.end(last, interrupted);
  }
}

function requireOwnJobs(jobs: readonly Manifest[]): void {
  const foreign = jobs.find(({ object }) => isManagedExternally(object.spec));
  if (foreign === undefined) return;
  throw new CommandError(
    'BadInput',
    `${foreign.name}: spec.managedBy names ${foreign.object.spec.managedBy}, which does not run on a local cluster; remove the field, or use hayate submit`,
  );
}

/** Runs the jobs and appends each result to `results` as it finishes. */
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
    isUnrecoverable: (state) => unrecoverableFailure(state) !== undefined,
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
  const created = { apiVersion: 'v1', kind: 'Namespace', metadata: { name: namespace } };
  await cluster.client.create({ group: '', version: 'v1', plural: 'namespaces' }, created).catch((error: unknown) => {
    if (!isAlreadyExists(error)) throw error;
  });
  return cluster.client.create<T>(resource, { ...object, metadata: { ...object.metadata, namespace } });
}

/** Log tail of the worker that failed first. */
function failureTail({ state }: JobResult, directory: string): string[] {
  const pod = state.phase === 'Failed' ? lastRootCause(state.failures)?.pod : undefined;
  const log = pod === undefined ? undefined : readLogTail(directory, state.namespace, pod, tailLines);
  return log === undefined ? [] : logTail(`${pod} (${log.path})`, log.lines);
}
