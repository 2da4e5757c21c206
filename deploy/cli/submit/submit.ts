import { randomBytes } from 'node:crypto';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { nameSuffix } from '@hayate/local/api/backend.ts';
import { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import { ownFiles } from '@hayate/worker/program/own-files.ts';
import type { CommandOf } from '../command.ts';
import { logTail } from '../format.ts';
import type { Manifest, Manifests } from '../manifest.ts';
import { jsonOutput, type Output, peopleOutput, type Terminal } from '../output.ts';
import { CommandProblem } from '../problem.ts';
import { type FollowedJob, followJobs } from '../progress/follow.ts';
import { isOver, type JobState, lastCause } from '../progress/job-state.ts';
import { exitStatus, type JobResult, resultOf } from '../progress/report.ts';
import { accessOf } from './access.ts';
import { applyAll } from './apply.ts';
import { nextSteps, options } from './next-steps.ts';
import { prepare, type Submission } from './prepare.ts';
import { endOfPodLog, readFinalReports, reportsThroughApi } from './reports.ts';
import { typeProblems } from './strip-types.ts';

/** `configuration`: ConfigMaps and Secrets from the same files. */
type SubmitRequest = Omit<CommandOf<'submit'>, 'files'> & Manifests;

type Env = Readonly<Record<string, string | undefined>>;

const tailLines = 12;
/** A running operator notices a new job at once. After this time the user is told that none has. */
const takenUpWithinMs = 20_000;

/**
 * Trains jobs on a cluster: applies them with their programs, and follows them to their end.
 * @returns the exit status: 0 all succeeded, 1 not all, 130 interrupted, which leaves the jobs running
 * @throws CommandProblem that says what to do
 */
export async function submit(
  request: SubmitRequest,
  terminal: Terminal,
  signal: AbortSignal,
  env: Env,
): Promise<number> {
  const access = accessOf(env, request.context);
  const namespace = request.namespace ?? access.namespace ?? 'default';
  const submissions = prepareAll(request.jobs, namespace);
  const output = request.json ? jsonOutput(terminal) : peopleOutput(terminal);
  for (const { notices } of submissions) for (const notice of notices) output.notice(notice);
  const { kubeconfig } = access;
  const client = new KubeClient({ kubeconfig, clock: systemClock, random: Math.random, userAgent: 'hayate-submit' });
  try {
    const configuration = request.configuration.map((object) => ({
      ...object,
      metadata: { ...object.metadata, namespace: object.metadata.namespace ?? namespace },
    }));
    const jobs = await applyAll(client, access, submissions, configuration);
    for (const job of jobs) output.notice(whereabouts(job, access));
    const results = await follow(client, jobs, output, terminal, signal);
    output.end(nextSteps(jobs, results, access), signal.aborted);
    return signal.aborted ? 130 : exitStatus(results);
  } finally {
    await client.close();
  }
}

/** Throws a CommandProblem that names everything that is wrong with any of the programs. */
function prepareAll(jobs: readonly Manifest[], namespace: string): Submission[] {
  const problems: string[] = [];
  const submissions = jobs.flatMap((job) => {
    const { module } = job.object.spec.training.program;
    const files = job.relativeModule === undefined || module === undefined ? [] : ownFiles(module);
    const prepared = prepare(job, files, { namespace, letters: nameSuffix(randomBytes) });
    const program = prepared.ok ? prepared.submission.program : undefined;
    const wrong = prepared.ok ? [] : prepared.problems;
    if (program !== undefined) wrong.push(...typeProblems(files.map(({ file }) => file)));
    problems.push(...wrong.map((problem) => `${job.file}: ${problem}`));
    return prepared.ok ? [prepared.submission] : [];
  });
  if (problems.length > 0) throw new CommandProblem('BadInput', problems.join('\n'));
  return submissions;
}

async function follow(
  client: KubeClient,
  jobs: readonly TrainingJob[],
  output: Output,
  terminal: Terminal,
  signal: AbortSignal,
): Promise<JobResult[]> {
  const startedMs = terminal.now();
  const finish = async (followed: FollowedJob): Promise<JobResult> => {
    const seconds = secondsOf(followed.job) ?? (terminal.now() - startedMs) / 1000;
    const result = resultOf(followed, seconds, await readFinalReports(client, followed.job));
    output.finished(result, await failureTail(client, followed.job, result));
    return result;
  };
  const results: Promise<JobResult>[] = [];
  let isTold = false;
  const onTick = (states: readonly JobState[]) => {
    output.tick(states);
    const ignored = states.find(({ phase, waitsFor }) => phase === 'Pending' && waitsFor === undefined);
    if (isTold || ignored === undefined || terminal.now() - startedMs < takenUpWithinMs) return;
    isTold = true;
    output.notice(
      `${ignored.name}: no operator has noticed the job yet; check that one runs for this namespace: kubectl get pods --all-namespaces --selector app.kubernetes.io/name=hayate`,
    );
  };
  await followJobs({
    client,
    jobs,
    signal,
    readReport: reportsThroughApi(client),
    // The problem may be solved in the cluster, and the operator keeps trying.
    isHopeless: () => false,
    now: () => terminal.now(),
    random: () => terminal.random(),
    onEvent: (event, state) => output.event(event, state),
    onTick,
    onEnd: (followed) => results.push(finish(followed)),
  });
  return Promise.all(results);
}

/** How long a job took, by the cluster's clock: the job may have begun before this command. */
function secondsOf({ status }: TrainingJob): number | undefined {
  const seconds = (Date.parse(status?.completionTime ?? '') - Date.parse(status?.startTime ?? '')) / 1000;
  return Number.isNaN(seconds) ? undefined : seconds;
}

/** The end of the log of the worker that failed first. */
async function failureTail(client: KubeClient, job: TrainingJob, { state }: JobResult): Promise<string[]> {
  const pod = state.phase === 'Failed' ? lastCause(state.failures)?.pod : undefined;
  const lines = pod === undefined ? [] : await endOfPodLog(client, job, pod, tailLines);
  return logTail(pod ?? '', lines);
}

function whereabouts(job: TrainingJob, access: ClusterAccess): string {
  const { name, namespace } = job.metadata;
  const { phase } = job.status ?? {};
  if (phase !== undefined && isOver(phase)) {
    return `${name} has already ended, and its manifest has not changed. To train it again, delete it first: kubectl ${options(job, access)} delete trainingjob ${name}`;
  }
  return `${name} is in namespace ${namespace} of context ${access.context}`;
}
