import { existsSync } from 'node:fs';
import { basename, join, resolve } from 'node:path';
import { isS3Url } from '@hayate/crds/checkpoint.ts';
import { withJobDefaults } from '@hayate/crds/job-defaults.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { describeTransfer, type Transfer, timeLeftEstimator } from '@hayate/crds/worker-config.ts';
import { isLocalCluster } from '@hayate/local/api/kubeconfig.ts';
import { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock, unlessAborted } from '@hayate/operator/kube/clock.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { ExecError, execInPod } from '@hayate/operator/kube/exec.ts';
import type { ClusterAccess } from '@hayate/operator/kube/kubeconfig.ts';
import { formatCount } from '@hayate/worker/format.ts';
import {
  describeExport,
  exportModel,
  isClassifierAdapter,
  isDamaged,
  isStored,
  jobsAt,
  loadModel,
} from '@hayate/worker/inspect/model.ts';
import { type CommandOf, defaultDirectory } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { displayPath } from '../format.ts';
import type { Terminal } from '../output.ts';
import { transferText } from '../progress/view.ts';
import { accessOf } from '../submit/access.ts';
import { accessProblem, clusterProblem } from '../submit/problems.ts';
import {
  type CheckpointSelector,
  type FoundCheckpoint,
  findCheckpoints,
  hasCheckpoints,
  noCheckpoint,
  runsOf,
  selectCheckpoints,
} from './find.ts';
import { findOnVolume, openVolume, type Run } from './from-cluster.ts';
import { withoutReaderAdvice } from './reader-pod.ts';

/** What to export from: a local run, a checkpoint directory, a checkpoint file, or the name of a job. */
type Source = Pick<CommandOf<'export'>, 'source' | 'context' | 'namespace'>;

/**
 * Exports the trained models of a local run or of a job on a cluster. If `signal` aborts, deletes the reader pod and
 * the files of the unfinished export, and throws.
 * @returns the exit status
 */
export async function exportModels(
  request: CommandOf<'export'>,
  terminal: Terminal,
  signal: AbortSignal,
  env: NodeJS.ProcessEnv,
): Promise<number> {
  const selector = request.best ? 'best' : request.step;
  for await (const checkpoints of checkpointsOf(request, selector, terminal, signal, env)) {
    const { job } = checkpoints;
    const directory = join(resolve(terminal.cwd, request.output), job);
    const shown = displayPath(directory, terminal.cwd);
    // Once this export has written a file, allow overwriting. If the checkpoint turns out to be damaged, the export is
    // retried with an older checkpoint and must replace that file.
    let mayReplace = request.overwrite;
    const beforeReplacing = (names: readonly string[]) => {
      if (mayReplace) return;
      const advice = 'add --overwrite to replace them, or choose another directory with --output';
      throw new CommandError('BadInput', `${shown} already has ${names.join(', ')}; ${advice}`);
    };
    const onFile = () => {
      mayReplace = true;
    };
    const onDownload = progressLines(job, terminal);
    const onProgress = (bytes: number, totalBytes: number) => onDownload({ kind: 'export', bytes, totalBytes });
    const base = { location: baseLocation(request.baseModel, terminal), onProgress: onDownload };
    const load = (file: string) => unlessAborted(checkpoints.load(file, base), signal);
    const { step, model } = await withNewestIntact({ ...checkpoints, load }, selector, terminal, ({ model }) => {
      const { format, dtype, merge } = request;
      const options = { dtype, merge, beforeReplacing, onFile, onDownload, onProgress, signal, setting: '--output' };
      return exportModel(directory, model, format, options).catch((error: unknown) => {
        if (signal.aborted) terminal.writeError(`${job}: ${interruptionNotice(shown, request)}\n`);
        throw error;
      });
    });
    const exported = describeExport(model, request) ?? formatCount(model.layers.weights.length, 'weight');
    terminal.write(`${job}: ${exported} after ${formatCount(step, 'step')}, in ${shown}\n`);
    if (isClassifierAdapter(model, request))
      terminal.writeError(
        `${job}: warning: a transformers pipeline gives an adapter the base model's class names; add --merge\n`,
      );
    const reason = whyBaseIsUnused(model, request);
    if (reason !== undefined) terminal.writeError(`${job}: warning: --base-model was not used, since ${reason}\n`);
  }
  return 0;
}

function interruptionNotice(directory: string, { overwrite }: CommandOf<'export'>): string {
  const removed = `interrupted; the files that this export had written to ${directory} were removed`;
  return overwrite ? `${removed}, and an earlier export there may now be incomplete` : removed;
}

const progressEveryMs = 5000;

/** Returns a callback that prints the progress of a transfer, at most every 5 seconds. */
function progressLines(job: string, terminal: Terminal): (transfer: Transfer) => void {
  const timeLeft = timeLeftEstimator(() => terminal.now());
  let shownMs = terminal.now();
  return (transfer) => {
    const timed = { ...transfer, ...timeLeft(describeTransfer(transfer), transfer.bytes, transfer.totalBytes) };
    if (terminal.now() - shownMs < progressEveryMs) return;
    shownMs = terminal.now();
    terminal.write(`${job}: ${transferText(timed)}\n`);
  };
}

/** Why the export ignored `--base-model`. Undefined if the option is absent or was used. */
function whyBaseIsUnused(model: Model['model'], request: CommandOf<'export'>): string | undefined {
  if (request.baseModel === undefined) return undefined;
  const readsBase = describeExport(model, request) === undefined ? model.base?.tensors.length : model.base;
  if (!readsBase) return 'the checkpoint has all its weights';
  const isAdapter = describeExport(model, request) === 'LoRA adapter';
  return isAdapter ? 'only the adapter was exported; use --merge to export the whole model' : undefined;
}

/** Resolves `--base-model`. As in transformers, `owner/name` is a Hub model unless a folder of that name exists. */
function baseLocation(given: string | undefined, { cwd }: Terminal) {
  if (given === undefined) return undefined;
  const folder = resolve(cwd, given);
  const isOnHub = /^\w[\w.-]*\/\w[\w.-]*$/.test(given) && !existsSync(folder);
  return { name: isS3Url(given) || isOnHub ? given : folder };
}

export async function* modelsOf(request: Source, terminal: Terminal, signal: AbortSignal, env: NodeJS.ProcessEnv) {
  for await (const checkpoints of checkpointsOf(request, undefined, terminal, signal, env)) {
    const loading = withNewestIntact(checkpoints, undefined, terminal, async () => {});
    yield { job: checkpoints.job, ...(await unlessAborted(loading, signal)) };
  }
}

type Model = Awaited<ReturnType<typeof loadModel>>;

interface Checkpoints extends FoundCheckpoint {
  load: typeof loadModel;
  isStored: (file: string) => Promise<boolean>;
}

/** Passes the newest checkpoint to `use`. If a checkpoint is damaged, warns and tries the next older checkpoint. */
async function withNewestIntact(
  checkpoints: Checkpoints,
  selector: CheckpointSelector,
  terminal: Terminal,
  use: (model: Model) => Promise<void>,
): Promise<Model> {
  const [file, ...earlier] = checkpoints.files as [string, ...string[]];
  let model: Model | undefined;
  try {
    model = await checkpoints.load(file);
    await use(model);
    return model;
  } catch (error) {
    if (model !== undefined && !(await checkpoints.isStored(file).catch(() => true))) {
      const advice = 'suspend the job or raise checkpoint.keep, and export again with --overwrite';
      throw new CommandError('BadInput', `${file} was deleted during the export; ${advice}`, error);
    }
    if (!isDamaged(error)) throw error;
    if (earlier.length === 0) {
      if (selector === undefined) throw error;
      const retry = selector === 'best' ? 'try again if the job has just replaced it, or omit --best' : 'omit --step';
      const advice = `${retry} to export the newest intact checkpoint`;
      throw new CommandError('BadInput', `${error.message}; ${advice}`, error);
    }
    terminal.writeError(`${checkpoints.job}: warning: ${error.message}; using ${earlier[0]} instead\n`);
    return await withNewestIntact({ ...checkpoints, files: earlier }, selector, terminal, use);
  }
}

/**
 * Yields the checkpoints of one job at a time. The caller must finish reading them before it advances the generator.
 */
async function* checkpointsOf(
  request: Source,
  step: CheckpointSelector,
  terminal: Terminal,
  signal: AbortSignal,
  env: NodeJS.ProcessEnv,
): AsyncGenerator<Checkpoints> {
  const { source, context, namespace } = request;
  const isNamed = !/[./]/.test(source); // Job names contain no slashes or dots, so a source with either is a path.
  const isOnCluster = context !== undefined || namespace !== undefined;
  const localPath = isNamed && !isOnCluster ? latestTrainedRun(source, terminal) : source;
  if (isNamed && (isOnCluster || localPath === undefined)) {
    for await (const found of fromCluster(request, step, terminal, signal, env)) yield { job: source, ...found };
    return;
  }
  const found = isS3Url(source)
    ? await unlessAborted(findInS3(source, step, namespace), signal)
    : findCheckpoints(localPath ?? source, step, isNamed ? source : undefined);
  for (const { job, files } of found) yield { job, ...(await unlessAborted(inStorage(job, files, step), signal)) };
}

/** Finds the job's newest local run that has a checkpoint. If no run has a checkpoint, returns the newest run. */
function latestTrainedRun(job: string, terminal: Terminal): string | undefined {
  const runs = runsOf(job, join(terminal.cwd, defaultDirectory));
  const [latest] = runs;
  const trained = runs.find((run) => hasCheckpoints(job, run));
  if (trained === undefined || trained === latest) return latest;
  const skipped = displayPath(latest!, terminal.cwd);
  const used = displayPath(trained, terminal.cwd);
  terminal.writeError(`${job}: warning: its latest run, ${skipped}, has no checkpoint; using ${used} instead\n`);
  return trained;
}

/** @param locations checkpoint files, or the directory of one job in S3 */
async function inStorage(
  job: string,
  locations: string[],
  step: CheckpointSelector,
): Promise<Omit<Checkpoints, 'job'>> {
  const [first] = locations as [string];
  if (first.endsWith('.safetensors') || !isS3Url(first)) return { files: locations, load: loadModel, isStored };
  const all = (await jobsAt(first)).flatMap(({ files }) => files);
  const files = selectCheckpoints(all, step);
  if (files.length === 0) throw noCheckpoint(`job ${job} in ${first}`, all, step);
  return { files, load: loadModel, isStored };
}

function clusterFor(source: string, env: NodeJS.ProcessEnv, context: string | undefined) {
  try {
    return accessOf(env, context);
  } catch (error) {
    const message = `no local run has a job "${source}", and ${(error as Error).message}`;
    throw new CommandError('BadInput', message, error);
  }
}

async function* fromCluster(
  { source, ...request }: Source,
  step: CheckpointSelector,
  terminal: Terminal,
  signal: AbortSignal,
  env: NodeJS.ProcessEnv,
) {
  const access = clusterFor(source, env, request.context);
  const namespace = request.namespace ?? access.namespace ?? 'default';
  const client = new KubeClient({
    kubeconfig: access.kubeconfig,
    clock: systemClock,
    random: () => terminal.random(),
    userAgent: 'hayate-export',
  });
  const explainLookup = (error: unknown): never => {
    if (!(error instanceof ApiError)) throw error;
    const { message } = clusterProblem(error, access, { kind: 'TrainingJob', name: source, namespace });
    const lookedLocally = request.context === undefined && request.namespace === undefined;
    const also = lookedLocally ? `no local run has a job ${source}; ` : '';
    throw new CommandError('BadInput', `${also}${message}`, error);
  };
  const explainRead = (error: unknown): never => {
    throw readProblem(error, source, access, namespace);
  };
  try {
    const stored = await unlessAborted(client.get<TrainingJob>(resource, namespace, source), signal).catch(
      explainLookup,
    );
    const job = { ...stored, spec: withJobDefaults(stored.spec, stored.status?.defaults) };
    const { directory } = job.spec.checkpoint;
    if (isS3Url(directory)) {
      yield await unlessAborted(inStorage(source, [`${directory}/${job.metadata.uid}`], step), signal);
      return;
    }
    if (isLocalCluster(access)) {
      const advice = "pass the cluster's directory instead, as in 'hayate export .hayate'";
      throw new CommandError('BadInput', `job ${source} is on a cluster of hayate up, which has no exec; ${advice}`);
    }
    const volume = await openVolume(job, {
      client,
      exec: (pod, command) => execInPod(client.login, pod, command, { signal }),
      signal,
      notice: (line) => terminal.writeError(`${source}: ${line}\n`),
    }).catch(explainRead);
    // Explain errors in `run` itself. The caller reads most files, and its errors do not pass through this generator.
    const run: Run = (command) => volume.run(command).catch(explainRead);
    try {
      yield await findOnVolume(run, job, step);
    } finally {
      await volume.close();
    }
  } finally {
    await client.close();
  }
}

/** Adds advice to an error of a request or an exec that was needed to read a job's volume. */
function readProblem(error: unknown, job: string, access: ClusterAccess, namespace: string): unknown {
  if (error instanceof ExecError)
    return new CommandError('BadInput', `${error.message}; ${withoutReaderAdvice}`, error);
  if (!(error instanceof ApiError)) return error;
  const problem = accessProblem(error, access, namespace) ?? `${error.serverMessage}; ${withoutReaderAdvice}`;
  return new CommandError('BadInput', `cannot read the volume of job ${job}: ${problem}`, error);
}

/**
 * Finds the selected checkpoint of each job at an `s3://` URL, with the user's own AWS credentials.
 * @throws CommandError if none matches, or StorageError
 */
async function findInS3(url: string, selector: CheckpointSelector, namespace?: string): Promise<FoundCheckpoint[]> {
  if (url.endsWith('.safetensors')) return [{ job: basename(url, '.safetensors'), files: [url] }];
  const jobs = (await jobsAt(url)).filter((job) => namespace === undefined || job.namespace === namespace);
  if (new Set(jobs.map(({ name }) => name)).size < jobs.length)
    throw new CommandError('BadInput', `${url} has jobs with the same name in several namespaces; specify --namespace`);
  const found = jobs.flatMap(({ name, files }) => {
    const selected = selectCheckpoints(files, selector);
    return selected.length === 0 ? [] : [{ job: name, files: selected }];
  });
  if (found.length > 0) return found;
  throw noCheckpoint(
    url,
    jobs.flatMap(({ files }) => files),
    selector,
    'specify the checkpoint.directory of a job',
  );
}
