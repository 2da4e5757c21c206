import { basename, join, resolve } from 'node:path';
import { isS3Url } from '@hayate/crds/checkpoint.ts';
import { withJobDefaults } from '@hayate/crds/job-defaults.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { KubeClient } from '@hayate/operator/kube/client.ts';
import { systemClock } from '@hayate/operator/kube/clock.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { ExecError } from '@hayate/operator/kube/exec.ts';
import { exportModel, jobsAt, loadModel } from '@hayate/worker/inspect/model.ts';
import { type CommandOf, defaultDirectory } from '../command.ts';
import { CommandError } from '../command-error.ts';
import { count, displayPath } from '../format.ts';
import type { Terminal } from '../output.ts';
import { accessOf } from '../submit/access.ts';
import { type CheckpointSelector, type FoundCheckpoint, findCheckpoints, latestRunOf, noBest } from './find.ts';
import { loadFromVolume, openVolume, selectCheckpoint } from './from-cluster.ts';

/** A local run, checkpoint directory or checkpoint file, or a job name. */
type Source = Pick<CommandOf<'export'>, 'source' | 'context' | 'namespace'>;

/** Exports the trained models of a local run or of a job on a cluster. @returns the exit status */
export async function exportModels(
  request: CommandOf<'export'>,
  terminal: Terminal,
  env: NodeJS.ProcessEnv,
): Promise<number> {
  const selector = request.best ? 'best' : request.step;
  for await (const { job, step, model } of modelsOf(request, selector, terminal, env)) {
    const directory = join(resolve(terminal.cwd, request.output), job);
    const shown = displayPath(directory, terminal.cwd);
    const beforeReplacing = (names: readonly string[]) => {
      if (request.overwrite) return;
      const advice = 'add --overwrite to replace them, or choose another directory with --output';
      throw new CommandError('BadInput', `${shown} already has ${names.join(', ')}; ${advice}`);
    };
    const onFile = (name: string) => {
      if (/-of-\d+\.safetensors$/.test(name)) terminal.write(`${job}: writing ${name}\n`);
    };
    const { format, dtype, merge } = request;
    await exportModel(directory, model, format, { dtype, merge, beforeReplacing, onFile, setting: '--output' });
    const { weights, pretrained } = model.layers;
    const adapted = pretrained?.adapterConfig && (merge ? 'merged model' : 'LoRA adapter');
    // The Hugging Face format splits fused weights, and omits those of a reference model.
    const isHuggingFace = pretrained !== undefined && (format ?? 'huggingface') === 'huggingface';
    const exported = isHuggingFace ? (adapted ?? 'model') : count(weights.length, 'weight');
    terminal.write(`${job}: ${exported} after ${count(step, 'step')}, in ${shown}\n`);
  }
  return 0;
}

/** Loads the models of a local run or of a job on a cluster. */
export async function* modelsOf(request: Source, step: CheckpointSelector, terminal: Terminal, env: NodeJS.ProcessEnv) {
  const { source, context, namespace } = request;
  const isNamed = !/[./]/.test(source); // Job names contain no slashes or dots, so a source with either is a path.
  const isOnCluster = context !== undefined || namespace !== undefined;
  const localPath = isNamed && !isOnCluster ? latestRunOf(source, join(terminal.cwd, defaultDirectory)) : source;
  if (isNamed && (isOnCluster || localPath === undefined)) {
    for await (const found of fromCluster(request, step, terminal, env)) yield { job: source, ...found };
    return;
  }
  const found = isS3Url(source) ? await findInS3(source, step, namespace) : findCheckpoints(localPath ?? source, step);
  for (const { job, file } of found) {
    if (!isNamed || job === source) yield { job, ...(await load(file, step)) };
  }
}

/** @param location a checkpoint file, or the directory of one job in S3 */
async function load(location: string, step: CheckpointSelector) {
  if (!isS3Url(location)) return await loadModel(location);
  const [{ file }] = (await findInS3(location, step)) as [FoundCheckpoint];
  return await loadModel(file);
}

function clusterFor(source: string, env: NodeJS.ProcessEnv, context: string | undefined) {
  try {
    return accessOf(env, context);
  } catch (error) {
    const message = `no local run has a job "${source}", and ${(error as Error).message}`;
    throw new CommandError('BadInput', message, error);
  }
}

/** Yields one model, whose weights can be read until the generator continues. */
async function* fromCluster(
  { source, ...request }: Source,
  step: CheckpointSelector,
  terminal: Terminal,
  env: NodeJS.ProcessEnv,
) {
  const access = clusterFor(source, env, request.context);
  const { kubeconfig } = access;
  const namespace = request.namespace ?? access.namespace ?? 'default';
  const client = new KubeClient({
    kubeconfig,
    clock: systemClock,
    random: () => terminal.random(),
    userAgent: 'hayate-export',
  });
  try {
    const stored = await client.get<TrainingJob>(resource, namespace, source);
    const job = { ...stored, spec: withJobDefaults(stored.spec, stored.status?.defaults) };
    const { directory } = job.spec.checkpoint;
    if (isS3Url(directory)) {
      yield await load(`${directory}/${job.metadata.uid}`, step);
      return;
    }
    const { run, close } = await openVolume(client, kubeconfig, job);
    try {
      yield await loadFromVolume(run, job, step);
    } finally {
      await close();
    }
  } catch (error) {
    if (error instanceof ApiError) {
      const also = error.code === 404 ? `no local run has a job ${source}, and on ` : '';
      throw new CommandError('BadInput', `${also}cluster ${access.context}: ${error.serverMessage}`, error);
    }
    if (!(error instanceof ExecError)) throw error;
    const advice = "for a cluster of hayate up, pass its directory instead, as in 'hayate export .hayate'";
    throw new CommandError('BadInput', `${error.message}; ${advice}`, error);
  } finally {
    await client.close();
  }
}

/**
 * Finds the selected checkpoint of each job at an `s3://` URL, with the user's own AWS credentials.
 * @throws CommandError if none matches, or StorageError
 */
async function findInS3(url: string, selector: CheckpointSelector, namespace?: string): Promise<FoundCheckpoint[]> {
  if (url.endsWith('.safetensors')) return [{ job: basename(url, '.safetensors'), file: url }];
  const jobs = (await jobsAt(url)).filter((job) => namespace === undefined || job.namespace === namespace);
  if (new Set(jobs.map(({ name }) => name)).size < jobs.length)
    throw new CommandError('BadInput', `${url} has jobs with the same name in several namespaces; specify --namespace`);
  const found = jobs.flatMap(({ name, files }) => {
    const file = selectCheckpoint(files, selector);
    return file === undefined ? [] : [{ job: name, file }];
  });
  if (found.length > 0) return found;
  if (jobs.length === 0)
    throw new CommandError('BadInput', `${url} has no checkpoint; specify the checkpoint.directory of a job`);
  throw new CommandError(
    'BadInput',
    `${url} has ${selector === 'best' ? noBest : `no checkpoint of step ${selector}`}`,
  );
}
