import { randomBytes } from 'node:crypto';
import { posix } from 'node:path';
import { volumePath } from '@hayate/crds/checkpoint.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { unlessAborted } from '@hayate/crds/unless-aborted.ts';
import { labels, onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { ExecError } from '@hayate/operator/kube/exec.ts';
import { checkpointsPersistent, withCheckpointVolume } from '@hayate/operator/trainingjob/desired/checkpoint-volume.ts';
import { workerContainer } from '@hayate/operator/trainingjob/desired/labels.ts';
import { desiredPod } from '@hayate/operator/trainingjob/desired/pod.ts';
import { attemptOf } from '@hayate/operator/trainingjob/worker-pod.ts';
import { loadRemoteModel, type RemoteFiles } from '@hayate/worker/inspect/model.ts';
import { reportName } from '@hayate/worker/inspect/results.ts';

import { CommandError } from '../command-error.ts';
import { type CheckpointSelector, isBefore, noCheckpoint, requireFinalStep, selectCheckpoints } from './find.ts';
import {
  deleteReader,
  type PodAccess,
  readerContainerName,
  readerPod,
  secondPlacement,
  startReader,
  withoutReaderAdvice,
} from './reader-pod.ts';

/**
 * The maximum number of reader pods that may serve one export. A reader pod can be lost, for example when its spot node
 * is reclaimed. The export then starts a new reader pod.
 */
const maxReaders = 3;

export type Run = (command: readonly string[]) => Promise<Buffer>;

interface VolumeAccess extends PodAccess {
  /** Runs a command in a container, and returns its output. @throws ExecError or ApiError */
  exec: (pod: { namespace: string; name: string; container: string }, command: readonly string[]) => Promise<Buffer>;
}

/**
 * Gives access to the checkpoint volume of a job until `close` is called. Commands run in worker 0 while that pod is
 * alive, and afterwards in a temporary reader pod. If a pod is lost during a command, the command is repeated in a new
 * reader pod. Commands must therefore be read-only.
 * @throws CommandError, ApiError, or the reason of `access.signal`
 */
export async function openVolume(
  job: TrainingJob,
  access: VolumeAccess,
  selector?: CheckpointSelector,
): Promise<{ run: Run; close: () => Promise<void> }> {
  const { namespace, name } = job.metadata;
  const worker = await unlessAborted(workerOf(access.client, job), access.signal);
  const isRunning = worker.status?.phase === 'Running';
  if (!isRunning && hasEphemeralCheckpoints(job, worker)) {
    const advice = 'set checkpoint.volumeClaimName to persist checkpoints (docs/guides/jobs.md)';
    throw new CommandError(
      'BadInput',
      `the ${onlyEvaluates(job.spec) ? 'results' : 'checkpoints'} of job ${name} were lost with its pod; ${advice}`,
    );
  }
  const runIn = (pod: Pod, command: readonly string[]) => {
    const container = pod === worker ? workerContainer(worker)!.name : readerContainerName;
    return access.exec({ namespace, name: pod.metadata.name, container }, command);
  };
  // Test the pod with an exec, because the kubelet takes seconds to report that a pod has exited.
  const isAlive = async (pod: Pod) => (await runIn(pod, ['true']).catch(ignoreExecError)) !== undefined;
  const isPersistent = checkpointsPersistent(worker, job.spec.checkpoint).status;
  const newReader = () => startReaderWithFiles(job, worker, runIn, access, selector);
  const replace = async (lost: Pod) => {
    // Delete a lost reader, which would otherwise keep the volume attached to its node.
    if (lost !== worker) await deleteReader(lost, access);
    return await newReader();
  };
  let current = isRunning ? Promise.resolve(worker) : newReader();
  let readers = isRunning ? 0 : 1;
  await current;
  const run: Run = async (command) => {
    const used = current;
    const pod = await used;
    try {
      return await runIn(pod, command);
    } catch (error) {
      if (!(error instanceof ExecError) || !isPersistent || (await isAlive(pod))) throw error;
      // Replace the lost pod, unless a concurrent command has already replaced it.
      if (current === used) {
        if (readers >= maxReaders) throw error;
        readers += 1;
        current = replace(pod);
      }
      return await run(command);
    }
  };
  const close = async () => {
    // If the reader pod failed to start, there is nothing to clean up: `startReader` has already deleted the pod.
    // Ignore the error here, because `run` has already thrown it.
    const last = await current.catch(() => worker);
    if (last !== worker) await deleteReader(last, access);
  };
  return { run, close };
}

/**
 * Starts a reader pod that sees the job's files. The first pod may run on any node, because the job's own nodes may
 * be busy or gone. But a `hostPath` has the files on only one node, so a second pod is placed like the job.
 */
async function startReaderWithFiles(
  job: TrainingJob,
  worker: Pod,
  runIn: (pod: Pod, command: readonly string[]) => Promise<Buffer>,
  access: PodAccess,
  selector: CheckpointSelector,
): Promise<Pod> {
  const directory = jobDirectoryOf(job);
  // Rank 0 creates the directory on each node on which it starts, so look for a checkpoint if the job must have one.
  // A node that rank 0 has left has only its earlier checkpoints.
  const isEvaluation = onlyEvaluates(job.spec);
  const ofSuccess = isEvaluation ? reportName : '*.safetensors';
  const pattern = job.status?.phase === 'Succeeded' ? ofSuccess : job.metadata.uid;
  const finalStep = isEvaluation ? undefined : requiredStepOf(job, selector);
  const keepIfItHasFiles = async (reader: Pod): Promise<boolean> => {
    let hasFiles = false;
    try {
      // If this exec fails, keep the reader. The next command then reports the error, or replaces a lost reader.
      const found = await matchesOf(directory, pattern, (command) => runIn(reader, command)).catch(ignoreExecError);
      hasFiles = found === undefined || (found.length > 0 && !isBefore(found, finalStep));
      return hasFiles;
    } finally {
      if (!hasFiles) await deleteReader(reader, access);
    }
  };
  const missingOn = (...readers: Pod[]) => {
    const nodes = new Set(readers.map(({ spec }) => spec.nodeName));
    const checkpoint = finalStep === undefined ? 'checkpoint' : `checkpoint of the final step ${finalStep}`;
    return `${directory} has no ${isEvaluation ? 'report' : checkpoint} on node ${[...nodes].join(', nor on node ')}`;
  };
  const forOlder = finalStep === undefined ? '' : '; --step exports an older checkpoint';
  const notFound = (problem: string) =>
    new CommandError('BadInput', `cannot read job ${job.metadata.name}: ${problem}${forOlder}`);

  const first = await startReader(readerPod(job, worker, randomSuffix()), access);
  if (await keepIfItHasFiles(first)) return first;
  const placement = secondPlacement(job, worker, first);
  if (placement === undefined) throw notFound(`${missingOn(first)}; ${withoutReaderAdvice}`);
  access.notice(`${missingOn(first)}; trying ${placement.description}`);
  const placed = readerPod(job, worker, randomSuffix(), placement.fields);
  const second = await startReader(placed, access).catch((error: unknown) => {
    throw error instanceof CommandError ? notFound(`${missingOn(first)}, and ${error.message}`) : error;
  });
  if (await keepIfItHasFiles(second)) return second;
  throw notFound(`${missingOn(first, second)}; ${withoutReaderAdvice}`);
}

/** Lists the paths in `directory`, including itself, whose names match `pattern`. Empty if it does not exist. */
async function matchesOf(directory: string, pattern: string, run: Run): Promise<string[]> {
  const output = await run(['sh', '-c', 'test ! -d "$0" || find "$0" -name "$1"', directory, pattern]);
  return String(output).split('\n').filter(Boolean);
}

/** The step that the storage must have reached: the last step of a job that has succeeded, unless `--step` is given. */
export function requiredStepOf({ status }: TrainingJob, selector: CheckpointSelector): number | undefined {
  return status?.phase === 'Succeeded' && typeof selector !== 'number' ? status.progress?.step : undefined;
}

const randomSuffix = () => randomBytes(3).toString('hex');

function ignoreExecError(error: unknown): undefined {
  if (!(error instanceof ExecError)) throw error;
}

export function jobDirectoryOf({ metadata, spec }: TrainingJob): string {
  return posix.resolve(volumePath, spec.checkpoint.directory, metadata.uid);
}

/**
 * Finds the checkpoints that match `selector` on a job's volume. The result has a function `load`, which reads the
 * model from a checkpoint. Most of a checkpoint is optimizer state, so `load` transfers only the byte ranges that it
 * needs. Nothing is stored on this machine.
 * @throws CommandError, ExecError or StorageError
 */
export async function findOnVolume(run: Run, job: TrainingJob, selector: CheckpointSelector) {
  const directory = jobDirectoryOf(job);
  const list = async () => (await run(['find', directory, '-name', '*.safetensors'])).toString('utf8').split('\n');
  const all = await list().catch(async (error: unknown) => {
    // `find` fails if the job has only just started, and has not created its directory yet.
    const found = await matchesOf(directory, job.metadata.uid, run).catch(() => undefined);
    if (found?.length !== 0) throw error;
    return [];
  });
  requireFinalStep(`job ${job.metadata.name} in ${directory}`, all, requiredStepOf(job, selector));
  const files = selectCheckpoints(all, selector);
  if (files.length === 0) throw noCheckpoint(`job ${job.metadata.name} in ${directory}`, all, selector);
  const remote = filesOnVolume(run);
  return {
    files,
    load: (file: string, base?: Parameters<typeof loadRemoteModel>[2]) => loadRemoteModel(file, remote, base),
    isStored: async (file: string) => (await list()).includes(file),
  };
}

export function filesOnVolume(run: Run): RemoteFiles {
  return {
    async sizeOf(path) {
      const size = String(await run(['sh', '-c', 'test ! -f "$0" || stat -Lc %s "$0"', path]));
      return size === '' ? undefined : Number(size);
    },
    read: (path, offset, bytes) =>
      run(['dd', `if=${path}`, 'bs=1M', 'iflag=skip_bytes,count_bytes,fullblock', `skip=${offset}`, `count=${bytes}`]),
  };
}

/** True if the worker writes its checkpoints to a volume that is deleted with the pod. */
export function hasEphemeralCheckpoints({ spec }: TrainingJob, worker: Pod): boolean {
  // Pods of a local cluster mount no volume, but their checkpoints persist. So return false if there is no mount.
  const hasVolume = workerContainer(worker)?.volumeMounts?.some(
    ({ mountPath }) => posix.resolve(mountPath) === volumePath,
  );
  return hasVolume === true && !checkpointsPersistent(worker, spec.checkpoint).status;
}

async function workerOf(client: PodAccess['client'], job: TrainingJob): Promise<Pod> {
  const { namespace, name } = job.metadata;
  const labelSelector = `${labels.job}=${name},${labels.workerIndex}=0`;
  const { items } = await client.list<Pod>(podResource, { namespace, labelSelector });
  return items.toSorted((a, b) => attemptOf(b) - attemptOf(a))[0] ?? reconstructWorker(job);
}

/**
 * Rebuilds the pod manifest of worker 0 from the job's spec, so that the caller can find the pod's volumes. This is
 * needed if the real pod no longer exists, for example because its node was deleted.
 */
export function reconstructWorker({ metadata: { name, namespace, uid }, spec, status }: TrainingJob): Pod {
  const pod = desiredPod({ name, namespace, uid, generation: 1, spec }, 0, 1, status?.workerImage ?? '');
  const { securityContext, ...rest } = pod.spec;
  const asWorker = { ...pod, spec: { ...rest, securityContext: { runAsUser: 1000, ...securityContext } } };
  return withCheckpointVolume(asWorker, 0, spec.checkpoint);
}
