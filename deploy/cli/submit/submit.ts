import { addAbortListener } from 'node:events';
import { codeFieldOf } from '@hayate/crds/program.ts';
import { type Phase, resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { nameSuffix } from '@hayate/local/api/backend.ts';
import { configurationResource } from '@hayate/local/kubelet/inputs/configuration.ts';
import { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import type { Login } from '@hayate/operator/kube/login.ts';
import type { KubeObject, Resource } from '@hayate/operator/kube/object.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { programFiles, typeProblems } from '@hayate/worker/program/program-files.ts';
import type { CommandOf } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { logTail } from '../format.ts';
import type { Configuration, Manifest, Manifests } from '../manifest.ts';
import { jsonOutput, type Output, type Terminal, textOutput } from '../output.ts';
import { withComparison, withResults } from '../progress/comparison.ts';
import { type FollowedJob, followJobs } from '../progress/follow.ts';
import { isFinished, type JobState, lastRootCause } from '../progress/job-state.ts';
import { exportCommands } from '../progress/next-steps.ts';
import { exitStatus, findResult, type JobResult, resultOf } from '../progress/report.ts';
import { accessOf, contextFlags, describeNamespace } from './access.ts';
import { ownedBy, prepare, type Submission } from './prepare.ts';
import { checkPrerequisites } from './prerequisites.ts';
import { accessProblem, clusterProblem, isImmutableFieldError, parametersProblem } from './problems.ts';
import { readFinalReports, readPodLogTail, reportsThroughApi } from './reports.ts';

/** `configuration`: ConfigMaps and Secrets from the same files. */
type SubmitRequest = Omit<CommandOf<'submit'>, 'files'> & Manifests;

const tailLines = 12;
/** The CLI warns the user if no operator has started to handle a new job within this time. */
const pickupTimeoutMs = 20_000;

/**
 * Applies jobs and their programs to a cluster and follows them until they finish.
 * @returns the exit status: 0 if all succeeded, 1 if any failed, 130 if interrupted (the jobs stay on the cluster)
 * @throws CommandError if a job cannot be submitted
 */
export async function submit(
  request: SubmitRequest,
  terminal: Terminal,
  signal: AbortSignal,
  env: NodeJS.ProcessEnv,
): Promise<number> {
  const access = accessOf(env, request.context);
  const namespace = request.namespace ?? access.namespace ?? 'default';
  const submissions = prepareAll(request.jobs, namespace);
  const text = { jobCount: request.jobs.length, isVerbose: request.verbose };
  const output = request.json ? jsonOutput(terminal) : textOutput(terminal, text);
  for (const { notices } of submissions) for (const notice of notices) output.notice(notice);
  const { kubeconfig } = access;
  const client = new KubeClient({ kubeconfig, clock: systemClock, random: Math.random, userAgent: 'hayate-submit' });
  try {
    const configuration = request.configuration.map((object) => ({
      ...object,
      metadata: { ...object.metadata, namespace: object.metadata.namespace ?? namespace },
    }));
    // Stop the plugin on Ctrl-C, which does not reach the plugin's own process group.
    using _ = addAbortListener(signal, () => client.login.close());
    const jobs = await applyAll(client, access, submissions, configuration, output);
    for (const job of jobs) output.notice(submissionNotice(job, access));
    client.login.onChange = (failure) => output.notice(loginNotice(failure, client.login, access, namespace));
    const { latest, results } = await follow(client, jobs, output, terminal, signal);
    const hasGeneratedNames = request.jobs.some(({ object }) => !object.metadata.name);
    const hints = nextSteps(latest, results, access, hasGeneratedNames);
    output.end(withComparison(hints, withResults(request.jobs, latest, results), terminal.cwd), signal.aborted);
    return signal.aborted ? 130 : exitStatus(results);
  } finally {
    await client.close();
  }
}

/** @throws CommandError that lists the problems of all programs */
function prepareAll(jobs: readonly Manifest[], namespace: string): Submission[] {
  const problems: string[] = [];
  const submissions = jobs.flatMap((job) => {
    const { program: source } = job.object.spec.training;
    const module = source[codeFieldOf(source)];
    const files = job.relativeModule === undefined || module === undefined ? [] : programFiles(module);
    const prepared = prepare(job, files, { namespace, suffix: nameSuffix() });
    const program = prepared.ok ? prepared.submission.program : undefined;
    const errors = prepared.ok ? [] : prepared.problems;
    if (program !== undefined) errors.push(...typeProblems(files.map(({ file }) => file)));
    problems.push(...errors.map((problem) => `${job.file}: ${problem}`));
    return prepared.ok ? [prepared.submission] : [];
  });
  if (problems.length > 0) throw new CommandError('BadInput', problems.join('\n'));
  return submissions;
}

/** Returns the jobs as they were last seen, and the results of those that have finished. */
async function follow(
  client: KubeClient,
  jobs: readonly TrainingJob[],
  output: Output,
  terminal: Terminal,
  signal: AbortSignal,
): Promise<{ latest: TrainingJob[]; results: JobResult[] }> {
  const startedMs = terminal.now();
  const finish = async (ended: FollowedJob): Promise<JobResult> => {
    const seconds = secondsOf(ended.job) ?? (terminal.now() - startedMs) / 1000;
    const result = resultOf(ended, seconds, await readFinalReports(client, ended.job));
    output.finished(result, await failureTail(client, ended.job, result));
    return result;
  };
  const results: Promise<JobResult>[] = [];
  let hasWarned = false;
  const tick = (states: readonly JobState[]) => {
    output.tick(states);
    const ignored = states.find(({ phase, blockedBy }) => phase === 'Pending' && blockedBy === undefined);
    if (hasWarned || ignored === undefined || terminal.now() - startedMs < pickupTimeoutMs) return;
    hasWarned = true;
    output.notice(
      `${ignored.name}: no operator has picked up the job yet; check that one runs for this namespace: kubectl get pods --all-namespaces --selector app.kubernetes.io/name=hayate`,
    );
  };
  const followed = await followJobs({
    client,
    jobs,
    signal,
    readReport: reportsThroughApi(client),
    // Never give up on a job: on a real cluster, someone may fix the problem while the operator retries.
    isUnrecoverable: () => false,
    terminal,
    output: { event: (event, state) => output.event(event, state), tick, notice: (line) => output.notice(line) },
    onEnd: (ended) => results.push(finish(ended)),
  });
  return { latest: followed.map(({ job }) => job), results: await Promise.all(results) };
}

/** Reads the job's duration from its status, because the job may have started before `hayate submit` ran. */
function secondsOf({ status }: TrainingJob): number | undefined {
  const seconds = (Date.parse(status?.completionTime ?? '') - Date.parse(status?.startTime ?? '')) / 1000;
  return Number.isNaN(seconds) ? undefined : seconds;
}

async function failureTail(client: KubeClient, job: TrainingJob, { state }: JobResult): Promise<string[]> {
  const pod = state.phase === 'Failed' ? lastRootCause(state.failures)?.pod : undefined;
  const lines = pod === undefined ? [] : await readPodLogTail(client, job, pod, tailLines);
  return logTail(pod ?? '', lines);
}

function submissionNotice(job: TrainingJob, access: ClusterAccess): string {
  const { name, namespace } = job.metadata;
  const { phase } = job.status ?? {};
  if (phase !== undefined && isFinished(phase)) {
    return `${name} has already finished, and its manifest has not changed. To train it again, delete it first: kubectl ${contextFlags(access, namespace)} delete trainingjob ${name}`;
  }
  return `${name} is in ${describeNamespace(access, namespace)}`;
}

function loginNotice(failure: ApiError | undefined, login: Login, access: ClusterAccess, namespace: string): string {
  if (failure === undefined) return 'logged in to the cluster again';
  // An auth-provider keeps its token in the kubeconfig, which this command has already read.
  const advice = ', and then run this command again, unless the manifest has generateName';
  const restart = login.provider === undefined ? '' : advice;
  return `jobs are unaffected, but ${accessProblem(failure, access, namespace)}${restart}`;
}

/** Field manager for server-side apply. */
const manager = 'hayate';
const configMaps = configurationResource('ConfigMap');

/**
 * Applies the jobs with their ConfigMaps and Secrets, idempotently. Nothing is written until all jobs pass a
 * server-side dry run and a check of their prerequisites. The ConfigMap with a job's program is created before the job,
 * because the pods need it. The job then becomes the ConfigMap's owner.
 * @returns the jobs as stored by the server
 * @throws CommandError if the server rejects an object, a prerequisite is missing, or a job would get other parameters
 */
async function applyAll(
  client: KubeClient,
  access: ClusterAccess,
  submissions: readonly Submission[],
  configuration: readonly Configuration[],
  output: Output,
): Promise<TrainingJob[]> {
  const apply = async <T extends KubeObject>(to: Resource, object: T, dryRun = false): Promise<T> => {
    const { name, namespace = '' } = object.metadata;
    try {
      return await client.apply(to, object, manager, dryRun);
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      const phase = isImmutableFieldError(error) ? await phaseOf(client, namespace, name) : undefined;
      throw clusterProblem(error, access, { kind: object.kind ?? '', name, namespace, phase });
    }
  };
  for (const { job } of submissions) {
    const problem = parametersProblem(job, await apply(resource, job, true), access);
    if (problem !== undefined) throw problem;
  }
  const jobs = submissions.map(({ job }) => job);
  const { problems, notices } = await checkPrerequisites(jobs, configuration, client);
  for (const notice of notices) output.notice(notice);
  if (problems.length > 0) throw new CommandError('BadInput', problems.join('\n'));
  for (const object of configuration) await apply(configurationResource(object.kind), object);
  const applied: TrainingJob[] = [];
  for (const { job, program } of submissions) {
    // First apply the ConfigMap without an owner, which clears any previous owner. If the previous owner is a deleted
    // job, Kubernetes would otherwise garbage-collect the ConfigMap.
    if (program !== undefined) await apply(configMaps, program);
    const created = await apply(resource, job);
    if (program !== undefined) await apply(configMaps, ownedBy(program, created));
    applied.push(created);
  }
  return applied;
}

async function phaseOf(client: KubeClient, namespace: string, name: string): Promise<Phase | undefined> {
  const job = await client.get<TrainingJob>(resource, namespace, name).catch(() => undefined);
  return job?.status?.phase;
}

/**
 * Closing hints of `hayate submit`: how to download trained models, and how to follow or stop unfinished jobs.
 * @param jobs the jobs as they were last seen
 * @param results results of the finished jobs
 * @param hasGeneratedNames whether any manifest has `generateName`, so that the same command would create another job
 */
export function nextSteps(
  jobs: readonly TrainingJob[],
  results: readonly (Pick<JobResult, 'state'> & Partial<Pick<JobResult, 'ranks'>>)[],
  access: Pick<ClusterAccess, 'context'>,
  hasGeneratedNames = false,
): string[] {
  const commands = jobs.flatMap((job) => {
    const { state, ranks } = findResult(results, job) ?? {};
    if (state?.phase !== 'Succeeded' || state.isModelPersistent !== true || ranks?.[0]?.steps === 0) return [];
    return exportCommands(state.name, `${state.name} ${contextFlags(access, job.metadata.namespace)}`, ranks?.[0]);
  });
  const fetches = jobs.flatMap((job) => {
    const { state, ranks } = findResult(results, job) ?? {};
    if (ranks?.[0]?.privatePage === undefined || state?.isModelPersistent === false) return [];
    return `  npx hayate results ${job.metadata.name} ${contextFlags(access, job.metadata.namespace)}`;
  });
  const isInS3 = results.some(({ ranks }) => (ranks?.[0]?.model ?? ranks?.[0]?.privatePage)?.startsWith('s3://'));
  const heading = (what: string) => `To download ${what}${isInS3 ? ", with the bucket's credentials" : ''}:`;
  return [
    ...(commands.length === 0 ? [] : [heading('the model and its training report'), ...commands]),
    ...(fetches.length === 0 ? [] : [heading('the private report and the results of the rows'), ...fetches]),
    ...jobs
      .filter((job) => findResult(results, job) === undefined)
      .flatMap((job) => detachHints(job, access, hasGeneratedNames)),
  ];
}

function detachHints(job: TrainingJob, access: Pick<ClusterAccess, 'context'>, hasGeneratedNames: boolean): string[] {
  const { name } = job.metadata;
  const kubectl = `kubectl ${contextFlags(access, job.metadata.namespace)}`;
  const watch = `${kubectl} get trainingjob ${name} --watch`;
  const following = hasGeneratedNames
    ? [watch, '(do not repeat this command: with generateName, it would start another job)']
    : ['run the same command again, or', watch];
  return [
    `${name} ${outlookOf(job)}.`,
    `  follow it     ${following[0]}`,
    `                ${following[1]}`,
    `  stop it       ${kubectl} delete trainingjob ${name}`,
  ];
}

function outlookOf({ spec, status = {} }: TrainingJob): string {
  const isRefused = conditionOf(status, 'Accepted')?.status === 'False';
  if (isRefused) return 'stays on the cluster, but the operator refuses its spec; its condition Accepted says why';
  return spec.suspend ? 'stays suspended until you set spec.suspend to false' : 'keeps running on the cluster';
}
