import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { isManagedExternally } from '@hayate/crds/managed-by.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { type Cluster, startCluster } from '@hayate/local/cluster.ts';
import { configurationResource } from '@hayate/local/kubelet/inputs/configuration.ts';
import { ignoredFieldsWarning } from '@hayate/local/kubelet/inputs/ignored-fields.ts';
import { isAlreadyExists } from '@hayate/operator/kube/errors.ts';
import type { KubeObject, Resource } from '@hayate/operator/kube/object.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import type { OfferedGpus } from '@hayate/worker/inspect/gpus.ts';
import { defaultDirectory } from './command.ts';
import { CommandError } from './command-error.ts';
import { hasSucceeded, markAsEvaluation } from './export/find.ts';
import { displayPath, logTail, shellQuote } from './format.ts';
import { requireGpus } from './gpus.ts';
import { type Configuration, type Manifest, requireConfiguration } from './manifest.ts';
import { jsonOutput, type Output, type Terminal, textOutput } from './output.ts';
import { withOverride } from './overrides.ts';
import { type ComparedJob, withComparison, withResults } from './progress/comparison.ts';
import { directReports } from './progress/direct-reports.ts';
import { type FollowedJob, followJobs } from './progress/follow.ts';
import { isFinished, lastRootCause, unrecoverableFailure } from './progress/job-state.ts';
import { nextSteps } from './progress/next-steps.ts';
import { exitStatus, type JobResult, resultOf } from './progress/report.ts';
import { createRunDirectory, fileLog } from './run-directory.ts';
import { readLogTail, readReports, readSavedStep } from './run-results.ts';
import { withoutEarlierRuns } from './stages.ts';

export interface TrainRequest {
  kind: 'start' | 'run';
  jobs: readonly Manifest[];
  /** ConfigMaps and Secrets, created before the jobs that reference them. */
  configuration: readonly Configuration[];
  /** Runs are created in `<directory>/runs`. */
  directory: string;
  json: boolean;
  verbose?: boolean | undefined;
  /** Keep the cluster running after the jobs finish. */
  keep: boolean;
  /** The arguments of `hayate run`. After Ctrl-C, they are printed as part of the command to resume training. */
  args?: readonly string[];
}

/** How long workers get to exit if they have nothing to save. */
const graceMs = { finished: 3000, interrupted: 1500 };
const savingSeconds = 3600;
const tailLines = 12;

/**
 * Starts a local cluster, runs the jobs, prints a report and shuts down.
 * @param offered GPUs of this machine
 * @returns the exit status: 0 if all succeeded, 1 if any failed, 130 if interrupted
 * @throws CommandError if there are not enough GPUs, another controller manages a job, or a dependency is missing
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
  const { jobs, notices } = withoutEarlierRuns(request.jobs, (namespace, name) =>
    hasSucceeded(namespace, name, request.directory),
  );
  const { kind, args, verbose: isVerbose } = request;
  const output = request.json ? jsonOutput(terminal) : textOutput(terminal, { jobCount: jobs.length, isVerbose });
  for (const notice of notices) output.notice(notice);
  const run = createRunDirectory(request.directory, request.kind, terminal.now(), terminal.pid);
  let cluster: Cluster | undefined;
  const results: JobResult[] = [];
  let running: FollowedJob[] = [];
  let compared: ComparedJob[] = [];
  for (const { name, object } of request.jobs) {
    for (const message of ignoredFieldsWarning(object.spec.workers.template, existsSync))
      output.notice(`${name}: ${message}`);
  }
  try {
    const log = fileLog(join(run.path, 'cluster.log'));
    cluster = await startCluster({ directory: run.path, ...offered, log, signal });
    output.cluster(cluster);
    const followed = await trainOn(cluster, { ...request, jobs }, output, terminal, signal, results);
    running = followed.filter(({ state }) => !isFinished(state.phase));
    compared = withResults(
      jobs,
      followed.map(({ job }) => job),
      results,
    );
    if (request.keep && !signal.aborted) {
      output.notice(`the cluster stays up until Ctrl-C: export KUBECONFIG=${cluster.kubeconfigPath}`);
      if (!signal.aborted) await once(signal, 'abort');
      return exitStatus(results);
    }
    return signal.aborted ? 130 : exitStatus(results);
  } finally {
    const interrupted = signal.aborted && !request.keep;
    const stopped = interrupted && request.kind === 'run' ? running : [];
    const isSaving = stopped.some(hasTrained);
    if (isSaving) output.notice('saving a checkpoint and stopping the workers; Ctrl-C again stops them at once …');
    else if (interrupted) output.notice('stopping the workers …');
    const stoppingMs = interrupted ? graceMs.interrupted : graceMs.finished;
    await cluster?.close(isSaving ? savingMs(stopped) : stoppingMs);
    for (const line of resumeLines(request, run.path, stopped, results)) output.notice(line);
    run.release();
    const shown = displayPath(run.path, terminal.cwd);
    const isInDefaultDirectory = request.directory === defaultDirectory;
    const last = interrupted
      ? [`stopped; nothing is left running. Logs: ${shown}`]
      : nextSteps({ kind, args, isVerbose, directory: shown, isInDefaultDirectory }, results);
    if (cluster !== undefined || interrupted) output.end(withComparison(last, compared, terminal.cwd), interrupted);
  }
}

/**
 * If the job has no termination grace period, sets a long period, so that a large checkpoint can be saved after Ctrl-C.
 * A long period does no harm locally, because a second Ctrl-C stops the workers at once.
 */
function withTimeToSave(job: TrainingJob): TrainingJob {
  if (gracePeriodSecondsOf(job) !== undefined) return job;
  const path = ['spec', 'workers', 'template', 'spec', 'terminationGracePeriodSeconds'];
  return withOverride(job, { path, value: savingSeconds }) as TrainingJob;
}

const hasTrained = ({ state }: FollowedJob) => state.phase === 'Running' && (state.report?.step ?? 0) > 0;

const gracePeriodSecondsOf = ({ spec }: TrainingJob) => spec.workers.template?.spec?.['terminationGracePeriodSeconds'];

const savingMs = (training: readonly FollowedJob[]) =>
  1000 * Math.max(...training.map(({ job }) => Number(gracePeriodSecondsOf(job))));

function resumeLines(
  { args = [], jobs }: TrainRequest,
  run: string,
  training: readonly FollowedJob[],
  results: readonly JobResult[],
): string[] {
  const succeeded = results.flatMap(({ state }) => (state.phase === 'Succeeded' ? state.name : []));
  const omission = succeeded.length === 0 ? '' : `, and leave out what has succeeded: ${succeeded.join(', ')}`;
  return training.flatMap((followed) => {
    const { metadata } = followed.job;
    // Read the checkpoint's step from the termination log, because the last polled status may be out of date.
    const step = readSavedStep(run, metadata.uid);
    if (step === undefined) return hasTrained(followed) ? [`${metadata.name}: stopped without a checkpoint`] : [];
    // Name the job by its UID, because its name would refer to any later run of the same manifest.
    const setting = `checkpoint.resumeFrom=${metadata.uid}`;
    const isEarlierSetting = (arg = '') => /^(--set=)?(spec\.)?checkpoint\.resumeFrom=/.test(arg);
    const kept = args.filter((arg, at) => !isEarlierSetting(arg === '--set' ? args[at + 1] : arg));
    const command = [...kept, '--set', setting].map(shellQuote).join(' ');
    // With several jobs, advise editing the manifest instead, because --set would change all of the jobs.
    const advice = jobs.length === 1 ? `npx hayate ${command}` : `set spec.${setting.replace('=', ' to ')}${omission}`;
    return [`${metadata.name}: saved a checkpoint at step ${step}. To resume from it:`, `  ${advice}`];
  });
}

function requireOwnJobs(jobs: readonly Manifest[]): void {
  const foreign = jobs.find(({ object }) => isManagedExternally(object.spec));
  if (foreign === undefined) return;
  throw new CommandError(
    'BadInput',
    `${foreign.name}: spec.managedBy names ${foreign.object.spec.managedBy}, which does not run on a local cluster; remove the field, or use hayate submit`,
  );
}

async function trainOn(
  cluster: Cluster,
  { jobs, configuration }: TrainRequest,
  output: Output,
  terminal: Terminal,
  signal: AbortSignal,
  results: JobResult[],
): Promise<FollowedJob[]> {
  const created: TrainingJob[] = [];
  const startedMs = terminal.now();
  const finish = (followed: FollowedJob) => {
    const reports = readReports(cluster.directory, followed.job.metadata.uid);
    const met = conditionOf(followed.job.status ?? {}, 'DependenciesMet');
    const sinceMs = met?.status === 'True' ? Date.parse(met.lastTransitionTime) : startedMs;
    const result = resultOf(followed, (terminal.now() - sinceMs) / 1000, reports);
    results.push(result);
    output.finished(result, failureTail(result, cluster.directory));
  };
  for (const object of configuration) {
    await apply(cluster, configurationResource(object.kind), object);
  }
  for (const { object } of jobs) created.push(await apply(cluster, resource, withTimeToSave(object)));
  for (const { metadata, spec } of created) if (onlyEvaluates(spec)) markAsEvaluation(cluster.directory, metadata.uid);
  return await followJobs({
    client: cluster.client,
    jobs: created,
    signal,
    readReport: directReports(cluster.client),
    isUnrecoverable: (state) => unrecoverableFailure(state) !== undefined,
    terminal,
    output,
    onEnd: finish,
  });
}

async function apply<T extends KubeObject>(cluster: Cluster, resource: Resource, object: T): Promise<T> {
  const { namespace = 'default' } = object.metadata;
  const created = { apiVersion: 'v1', kind: 'Namespace', metadata: { name: namespace } };
  await cluster.client.create({ group: '', version: 'v1', plural: 'namespaces' }, created).catch((error: unknown) => {
    if (!isAlreadyExists(error)) throw error;
  });
  return cluster.client.create<T>(resource, { ...object, metadata: { ...object.metadata, namespace } });
}

function failureTail({ state }: JobResult, directory: string): string[] {
  const pod = state.phase === 'Failed' ? lastRootCause(state.failures)?.pod : undefined;
  if (pod === undefined) return [];
  const log = readLogTail(directory, state.namespace, pod, tailLines);
  return log === undefined ? [] : logTail(pod, log.lines, log.path);
}
