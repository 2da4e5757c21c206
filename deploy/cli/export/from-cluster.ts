import { randomBytes } from 'node:crypto';
import { posix } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { volumePath } from '@hayate/crds/checkpoint.ts';
import { defaultWorkerName } from '@hayate/crds/pod-template.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { type Container, type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { isConflict, isNotFound } from '@hayate/operator/kube/errors.ts';
import {
  checkpointsPersistent,
  mountAt,
  withCheckpointVolume,
} from '@hayate/operator/trainingjob/desired/checkpoint-volume.ts';
import { desiredPod } from '@hayate/operator/trainingjob/desired/pod.ts';
import { stuckContainer } from '@hayate/operator/trainingjob/restart.ts';
import { loadRemoteModel } from '@hayate/worker/inspect/model.ts';

import { CommandError } from '../command-error.ts';
import { type CheckpointSelector, noCheckpoint, selectCheckpoints } from './find.ts';

/** The time limits for the temporary pod that reads checkpoints. `startSeconds` includes scheduling and image pull. */
const schedulingSeconds = 120;
const startSeconds = 600;
/**
 * The maximum number of reader pods that one export may start. A reader pod can be lost, for example when its spot node
 * is reclaimed. The export then starts a new reader pod.
 */
const maxReaders = 3;
const readerLifetimeSeconds = 24 * 3600;
/**
 * The command of the reader pod. The command exits once no file has been read for 30 minutes. The pod therefore
 * releases the checkpoint volume even if the CLI is killed before it can delete the pod.
 */
const untilIdle =
  'idle=0; while [ $idle -lt 1800 ]; do sleep 1; idle=$((idle + 1)); if grep -sqx dd /proc/[0-9]*/comm; then idle=0; fi; done';
/** The reader pod sets requests and limits, because a CPU or memory ResourceQuota would otherwise reject the pod. */
const readerResources = { requests: { cpu: '100m', memory: '64Mi' }, limits: { cpu: '1', memory: '256Mi' } };

type Run = (command: readonly string[]) => Promise<Buffer>;

/** Runs a command in the first container of a pod, and returns its output. @throws ExecError */
type Exec = (
  pod: { namespace: string; name: string; container: string },
  command: readonly string[],
) => Promise<Buffer>;

type PodClient = Pick<KubeClient, 'list' | 'get' | 'create' | 'delete'>;

/**
 * Gives access to the checkpoint volume of a job until `close` is called. Commands run in worker 0 while that pod is
 * alive, and afterwards in a temporary reader pod. If a pod is lost during a command, the command is repeated in a new
 * reader pod. Commands must therefore be read-only.
 * @throws CommandError or ApiError
 */
export async function openVolume(
  client: PodClient,
  exec: Exec,
  job: TrainingJob,
): Promise<{ run: Run; close: () => Promise<void> }> {
  const { namespace, name } = job.metadata;
  const worker = await workerOf(client, job);
  const isRunning = worker.status?.phase === 'Running';
  if (!isRunning && hasEphemeralCheckpoints(job, worker)) {
    const advice = 'set checkpoint.volumeClaimName to persist checkpoints (docs/guides/jobs.md)';
    throw new CommandError('BadInput', `the checkpoints of job ${name} were lost with its pod; ${advice}`);
  }
  const runIn = ({ metadata, spec }: Pod, command: readonly string[]) =>
    exec({ namespace, name: metadata.name, container: spec.containers[0]?.name ?? defaultWorkerName }, command);
  // Test the pod with an exec, because the kubelet takes seconds to report that a pod has exited.
  const isAlive = (pod: Pod) =>
    runIn(pod, ['true']).then(
      () => true,
      () => false,
    );
  const isPersistent = checkpointsPersistent(worker, job.spec.checkpoint).status;
  const replace = async (lost: Pod) => {
    // Delete a lost reader, which would otherwise keep the volume attached to its node.
    if (lost !== worker) await deleteReader(client, lost);
    return await startReader(client, job, worker);
  };
  let current = isRunning ? Promise.resolve(worker) : startReader(client, job, worker);
  let readers = isRunning ? 0 : 1;
  await current;
  const run: Run = async (command) => {
    const used = current;
    const pod = await used;
    try {
      return await runIn(pod, command);
    } catch (error) {
      if (!isPersistent || (await isAlive(pod))) throw error;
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
    if (last !== worker) await deleteReader(client, last);
  };
  return { run, close };
}

/**
 * Finds the checkpoints that match `selector` on a job's volume. The result has a function `load`, which reads the
 * model from a checkpoint. Most of a checkpoint is optimizer state, so `load` transfers only the byte ranges that it
 * needs. Nothing is stored on this machine.
 * @throws CommandError, ExecError or StorageError
 */
export async function findOnVolume(run: Run, { metadata, spec }: TrainingJob, selector: CheckpointSelector) {
  const directory = posix.resolve(volumePath, spec.checkpoint.directory, metadata.uid);
  const list = async () => (await run(['find', directory, '-name', '*.safetensors'])).toString('utf8').split('\n');
  const all = await list();
  const files = selectCheckpoints(all, selector);
  if (files.length === 0) throw noCheckpoint(`job ${metadata.name} in ${directory}`, all, selector);
  const remote: Parameters<typeof loadRemoteModel>[1] = {
    async sizeOf(path) {
      const size = String(await run(['sh', '-c', 'test ! -f "$0" || stat -Lc %s "$0"', path]));
      return size === '' ? undefined : Number(size);
    },
    read: (path, offset, bytes) =>
      run(['dd', `if=${path}`, 'bs=1M', 'iflag=skip_bytes,count_bytes,fullblock', `skip=${offset}`, `count=${bytes}`]),
  };
  return {
    files,
    load: (file: string, base?: Parameters<typeof loadRemoteModel>[2]) => loadRemoteModel(file, remote, base),
    isStored: async (file: string) => (await list()).includes(file),
  };
}

/** True if the worker writes its checkpoints to a volume that is deleted with the pod. */
export function hasEphemeralCheckpoints({ spec }: TrainingJob, worker: Pod): boolean {
  // Pods of a local cluster mount no volume, but their checkpoints persist. So return false if there is no mount.
  const hasVolume = worker.spec.containers[0]?.volumeMounts?.some(
    ({ mountPath }) => posix.resolve(mountPath) === volumePath,
  );
  return hasVolume === true && !checkpointsPersistent(worker, spec.checkpoint).status;
}

async function workerOf(client: PodClient, job: TrainingJob): Promise<Pod> {
  const { namespace, name } = job.metadata;
  const labelSelector = `${labels.job}=${name},${labels.workerIndex}=0`;
  const { items } = await client.list<Pod>(podResource, { namespace, labelSelector });
  const attemptOf = ({ metadata }: Pod) => Number(metadata.labels?.[labels.attempt] ?? 0);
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

/** Returns an idle pod that has the image and the checkpoint volume of `worker`. The job owns the new pod. */
export function readerPod(job: TrainingJob, worker: Pod, suffix: string): Pod {
  const { name, namespace, uid } = job.metadata;
  const { image, securityContext } = worker.spec.containers[0] as Container;
  const { volumes, imagePullSecrets, securityContext: podSecurity, serviceAccountName, tolerations } = worker.spec;
  // Mount only the checkpoint volume, since the job's other claims, Secrets and ConfigMaps may have been deleted.
  // Omit the volume's other mounts too, because their `subPathExpr` may need the worker's environment variables.
  const mount = mountAt(worker, posix.resolve(volumePath, job.spec.checkpoint.directory));
  const owner = { apiVersion: `${resource.group}/${resource.version}`, kind: 'TrainingJob', name, uid };
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { name: `${name}-export-${suffix}`, namespace, ownerReferences: [owner] },
    spec: {
      restartPolicy: 'Never',
      activeDeadlineSeconds: readerLifetimeSeconds,
      terminationGracePeriodSeconds: 0,
      containers: [
        {
          name: 'reader',
          image,
          volumeMounts: mount && [mount],
          securityContext,
          resources: readerResources,
          command: ['sh', '-c', untilIdle],
        },
      ],
      volumes: volumes?.filter((volume) => volume.name === mount?.name),
      imagePullSecrets,
      securityContext: podSecurity,
      serviceAccountName,
      tolerations,
    } as Pod['spec'],
  };
}

/** Starts a reader pod. If the pod does not start, deletes it and throws CommandError. */
async function startReader(client: PodClient, job: TrainingJob, worker: Pod): Promise<Pod> {
  const { namespace } = job.metadata;
  if (!worker.spec.containers[0]?.image) {
    const advice = 'wait until it has started, or upgrade the operator, which records the image in status.workerImage';
    throw new CommandError('BadInput', `job ${job.metadata.name} has no pod, and its image is not known; ${advice}`);
  }
  let pod = await client.create<Pod>(podResource, readerPod(job, worker, randomBytes(3).toString('hex')));
  const { name } = pod.metadata;
  for (let seconds = 0; seconds < startSeconds; seconds++) {
    pod = await client.get<Pod>(podResource, namespace, name);
    if (pod.status?.phase === 'Running') return pod;
    if (pod.status?.phase === 'Failed' || stuckContainer(pod) !== undefined) break;
    if (seconds >= schedulingSeconds && pod.spec.nodeName === undefined) break;
    await sleep(1000);
  }
  await deleteReader(client, pod);
  throw new CommandError('BadInput', `checkpoint reader pod ${name} did not start: ${startProblemOf(pod)}`);
}

async function deleteReader(client: PodClient, { metadata: { namespace = '', name, uid = '' } }: Pod): Promise<void> {
  await client.delete(podResource, namespace, name, { uid }).catch((error: unknown) => {
    if (!isNotFound(error) && !isConflict(error)) throw error;
  });
}

function startProblemOf(pod: Pod): string {
  const stuck = stuckContainer(pod);
  if (stuck !== undefined) return `${stuck.reason}: ${stuck.message}; check that the nodes can run ${stuck.image}`;
  const unscheduled = pod.status?.conditions?.find(({ type, status }) => type === 'PodScheduled' && status === 'False');
  const cause = pod.status?.message ?? unscheduled?.message ?? `it is ${pod.status?.phase ?? 'Pending'}`;
  const { namespace, name } = pod.metadata;
  return `${cause}; see kubectl events --namespace ${namespace} --for pod/${name}`;
}
