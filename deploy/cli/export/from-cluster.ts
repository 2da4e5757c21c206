import { randomBytes } from 'node:crypto';
import { posix } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { volumePath } from '@hayate/crds/checkpoint.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { type Container, type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { execInPod } from '@hayate/operator/kube/exec.ts';
import { withCheckpointVolume } from '@hayate/operator/trainingjob/desired/checkpoint-volume.ts';
import { desiredPod } from '@hayate/operator/trainingjob/desired/pod.ts';
import { stepOf } from '@hayate/worker/inspect/model.ts';

import { CommandProblem } from '../problem.ts';
import { isWanted, noBest, type WantedCheckpoint } from './find.ts';

/** Where a job is. */
export interface ClusterJob {
  namespace: string;
  name: string;
}

/** A checkpoint's file name and content. */
export interface DownloadedCheckpoint {
  name: string;
  bytes: Buffer;
}

const startSeconds = 120;
const livesSeconds = 1800;
/** Reads checkpoints where the job names no image and its pods are gone: only the operator knows the usual one. */
const imageWithShell = 'busybox:stable';
/** Where a quota counts CPUs or memory, a pod that names none is refused. */
const readerResources = { requests: { cpu: '100m', memory: '64Mi' }, limits: { cpu: '1', memory: '256Mi' } };

/**
 * Downloads a job's newest checkpoint, or the `wanted` one. Only worker 0 mounts the volume with the checkpoints. If it has ended, a
 * temporary pod mounts the volume instead.
 * @param client of the cluster that `kubeconfig` gives access to
 * @throws CommandProblem that says what to do, ExecError
 */
export async function downloadCheckpoint(
  client: KubeClient,
  kubeconfig: string,
  { namespace, name }: ClusterJob,
  wanted: WantedCheckpoint,
): Promise<DownloadedCheckpoint> {
  const job = await client.get<TrainingJob>(resource, namespace, name);
  const worker = await workerOf(client, job);
  const isRunning = worker.status?.phase === 'Running';
  if (!isRunning && keepsNothing(worker)) {
    const advice = 'give jobs a volume with checkpoint.volumeClaimName (docs/jobs.md)';
    throw new CommandProblem('BadInput', `the checkpoints of job ${name} went with its pod; ${advice}`);
  }
  const reader = isRunning ? worker : await startReader(client, job, worker);
  const container = reader.spec.containers[0]?.name ?? 'worker';
  const run = (command: readonly string[]) =>
    execInPod(kubeconfig, { namespace, name: reader.metadata.name, container }, command);
  try {
    const folder = posix.resolve(volumePath, job.spec.checkpoint.directory, job.metadata.uid);
    const listed = await run(['find', folder, '-name', '*.safetensors']);
    const file = newest(listed.toString('utf8').split('\n'), wanted);
    if (file === undefined) {
      if (wanted === 'best') throw new CommandProblem('BadInput', `job ${name} has ${noBest}`);
      const which = wanted === undefined ? 'no checkpoint' : `no checkpoint of step ${wanted}`;
      throw new CommandProblem('BadInput', `job ${name} has ${which} in ${folder}`);
    }
    return { name: file, bytes: await run(['cat', file]) };
  } finally {
    if (!isRunning)
      await client.delete(podResource, namespace, reader.metadata.name, { uid: reader.metadata.uid as string });
  }
}

/** The file of the highest step; of several attempts, that of the last one. Undefined if there is none. */
export function newest(files: readonly string[], wanted: WantedCheckpoint): string | undefined {
  const found = files.flatMap((file) => {
    const attempt = /\/(\d+)\/[^/]+$/.exec(file)?.[1];
    const step = stepOf(file);
    if (attempt === undefined || step === undefined || !isWanted(step, wanted)) return [];
    return [{ file, attempt: Number(attempt), step }];
  });
  return found.toSorted((a, b) => Number(b.step) - Number(a.step) || b.attempt - a.attempt)[0]?.file;
}

/** True if the worker writes its checkpoints to a volume that is deleted with the pod. */
function keepsNothing({ spec }: Pod): boolean {
  const mounts = spec.containers[0]?.volumeMounts;
  const mount = mounts?.find(({ mountPath }) => posix.resolve(mountPath) === volumePath);
  return spec.volumes?.find(({ name }) => name === mount?.name)?.emptyDir !== undefined;
}

async function workerOf(client: KubeClient, job: TrainingJob): Promise<Pod> {
  const { namespace, name } = job.metadata;
  const labelSelector = `${labels.job}=${name},${labels.workerIndex}=0`;
  const { items } = await client.list<Pod>(podResource, { namespace, labelSelector });
  const attemptOf = ({ metadata }: Pod) => Number(metadata.labels?.[labels.attempt] ?? 0);
  return items.toSorted((a, b) => attemptOf(b) - attemptOf(a))[0] ?? workerAgain(job);
}

/** Worker 0 as the operator would make it, for its volumes: the pods of a finished job go when their node is removed. */
export function workerAgain({ metadata: { name, namespace, uid }, spec }: TrainingJob): Pod {
  const pod = desiredPod({ name, namespace, uid, generation: 1, spec }, 0, 1, imageWithShell);
  const { securityContext, ...rest } = pod.spec;
  const asWorker = { ...pod, spec: { ...rest, securityContext: { runAsUser: 1000, ...securityContext } } };
  return withCheckpointVolume(asWorker, 0, spec.checkpoint);
}

/** A pod with the image and the volumes of `worker` that only sleeps. It ends after half an hour, and is deleted with the job. */
export function readerPod(job: TrainingJob, worker: Pod, suffix: string): Pod {
  const { name, namespace, uid } = job.metadata;
  const { image, volumeMounts, securityContext } = worker.spec.containers[0] as Container;
  const { volumes, imagePullSecrets, securityContext: podSecurity, serviceAccountName, tolerations } = worker.spec;
  const owner = { apiVersion: `${resource.group}/${resource.version}`, kind: 'TrainingJob', name, uid };
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { name: `${name}-export-${suffix}`, namespace, ownerReferences: [owner] },
    spec: {
      restartPolicy: 'Never',
      activeDeadlineSeconds: livesSeconds,
      terminationGracePeriodSeconds: 0,
      containers: [
        {
          name: 'reader',
          image,
          volumeMounts,
          securityContext,
          resources: readerResources,
          command: ['sleep', String(livesSeconds)],
        },
      ],
      volumes,
      imagePullSecrets,
      securityContext: podSecurity,
      serviceAccountName,
      tolerations,
    } as Pod['spec'],
  };
}

async function startReader(client: KubeClient, job: TrainingJob, worker: Pod): Promise<Pod> {
  const { namespace } = job.metadata;
  const made = await client.create<Pod>(podResource, readerPod(job, worker, randomBytes(3).toString('hex')));
  for (let seconds = 0; seconds < startSeconds; seconds++) {
    const pod = await client.get<Pod>(podResource, namespace, made.metadata.name);
    if (pod.status?.phase === 'Running') return pod;
    if (pod.status?.phase === 'Failed') break;
    await sleep(1000);
  }
  await client.delete(podResource, namespace, made.metadata.name, { uid: made.metadata.uid as string });
  throw new CommandProblem(
    'BadInput',
    `pod ${made.metadata.name}, which reads the checkpoints, did not start within ${startSeconds} s; kubectl get events says why`,
  );
}
