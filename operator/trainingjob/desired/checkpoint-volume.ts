import path from 'node:path/posix';
import { isS3Url, sharedStorageAdvice, volumeName, volumePath } from '@hayate/crds/checkpoint.ts';
import { isDeletedWithPod, mayShareStorage } from '@hayate/crds/pod-resources.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { hasEnded, type Pod, type Volume } from '../../kube/core.ts';
import type { DesiredCondition } from '../conditions.ts';
import type { Job } from './labels.ts';
import { volumeAccess } from './pod-defaults.ts';

type Checkpoint = TrainingJobSpec['checkpoint'];

/**
 * Mounts the checkpoint volume in the pod of rank 0. Other ranks do not mount it, because most volumes are
 * ReadWriteOnce. Instead, rank 0 sends them the restored state.
 *
 * The checkpoint volume is the first of these that exists:
 * 1. The PVC in `checkpoint.volumeClaimName`.
 * 2. A volume that the pod template mounts at `volumePath`.
 * 3. The pod template's volume named `worker-volume`.
 * 4. A new emptyDir.
 */
export function withCheckpointVolume(pod: Pod, rank: number, { volumeClaimName: claimName }: Checkpoint): Pod {
  const [worker, ...others] = pod.spec.containers;
  if (worker === undefined) return pod;
  const env = [{ name: 'HAYATE_VOLUME', value: volumePath }, ...(worker.env ?? [])];
  const mounts = worker.volumeMounts ?? [];
  const volumes = pod.spec.volumes ?? [];
  const elsewhere = mounts.filter(({ mountPath }) => path.resolve('/', mountPath) !== volumePath);
  const hasOwn = claimName === undefined && elsewhere.length < mounts.length;
  if (rank > 0 || hasOwn) return { ...pod, spec: { ...pod.spec, containers: [{ ...worker, env }, ...others] } };
  const given = claimName === undefined ? volumes.find(({ name }) => name === volumeName) : undefined;
  const source = claimName === undefined ? { emptyDir: {} } : { persistentVolumeClaim: { claimName } };
  // Remove any existing volume named `volumeName` before adding the checkpoint volume, as names must be unique.
  const otherVolumes = volumes.filter(({ name }) => name !== volumeName);
  const volumeMounts = [...elsewhere, { name: volumeName, mountPath: volumePath }];
  return {
    ...pod,
    spec: {
      ...pod.spec,
      securityContext: { ...volumeAccess, ...pod.spec.securityContext },
      volumes: [...otherVolumes, given ?? { name: volumeName, ...source }],
      containers: [{ ...worker, env, volumeMounts }, ...others],
    },
  };
}

/**
 * Returns a message if this pod is blocked because a pod on a different node uses the same PVC. The kubelet reports
 * this conflict only in events, and the operator has no permission to read events. So this function infers the conflict
 * from the list of other pods.
 */
export function claimProblem(pod: Pod, others: () => readonly Pod[]): string | undefined {
  const { nodeName } = pod.spec;
  const { namespace } = pod.metadata;
  const claimName = claimOf(pod);
  if (claimName === undefined || nodeName === undefined) return undefined;
  const user = others().find((other) => {
    const isElsewhere = other.spec.nodeName !== undefined && other.spec.nodeName !== nodeName;
    return !hasEnded(other) && isElsewhere && other.metadata.namespace === namespace && claimOf(other) === claimName;
  });
  if (user === undefined) return undefined;
  return `PersistentVolumeClaim ${claimName} is in use by ${user.metadata.name} on node ${user.spec.nodeName}, and most volumes can be attached to only one node`;
}

function claimOf(pod: Pod): string | undefined {
  return pod.spec.volumes?.find(({ name }) => name === volumeName)?.persistentVolumeClaim?.claimName;
}

export function checkpointsPersistent(pod: Pod, { directory }: Pick<Checkpoint, 'directory'>): DesiredCondition {
  if (isS3Url(directory)) {
    const message = `checkpoints and trained weights are in ${directory}`;
    return { type: 'CheckpointsPersistent', status: true, reason: 'InObjectStorage', message };
  }
  const checkpointPath = path.resolve(volumePath, directory);
  const volume = volumeAt(pod, checkpointPath);
  if (volume === undefined || isDeletedWithPod(volume)) {
    const message = `checkpoints and trained weights are lost with the pod of rank 0, and a restart begins at step 0: ${checkpointPath} is not on a persistent volume; set checkpoint.volumeClaimName`;
    return { type: 'CheckpointsPersistent', status: false, reason: 'NoVolume', message };
  }
  const claimName = volume.persistentVolumeClaim?.claimName;
  const where = claimName === undefined ? `volume ${volume.name}` : `PersistentVolumeClaim ${claimName}`;
  const message = `checkpoints and trained weights are in ${checkpointPath}, on ${where}`;
  return { type: 'CheckpointsPersistent', status: true, reason: 'OnVolume', message };
}

/** Whether the job's checkpoints outlive its pods. A volume that an admission webhook adds later does not count. */
export function hasPersistentCheckpoints({ spec: { workers, checkpoint }, hasSharedVolume }: Job): boolean {
  const { containers, volumes } = (workers.template.spec ?? {}) as Partial<Pod['spec']>;
  const template = { spec: { containers: [containers?.[0] ?? {}], volumes } } as Pod;
  return (
    hasSharedVolume === true || checkpointsPersistent(withCheckpointVolume(template, 0, checkpoint), checkpoint).status
  );
}

/** Returns an error message if the weights are sharded across pods that cannot share the checkpoint directory. */
export function sharedStorageProblem(job: Job): string | undefined {
  const { memory, workers, checkpoint } = job.spec;
  if (memory.sharding !== 'Full' || mayShareStorage(job.spec)) return undefined;
  const checkpointPath = path.resolve(volumePath, checkpoint.directory);
  return `memory.sharding: Full shards the weights across ${workers.replicas} pods, but they do not share ${checkpointPath}; ${sharedStorageAdvice}${checkpoint.volumeClaimName === undefined ? '' : ', and omit checkpoint.volumeClaimName, which only rank 0 mounts'}`;
}

/** Returns the volume that contains `checkpointPath` in the worker container, if any. */
export function volumeAt(pod: Pod, checkpointPath: string): Volume | undefined {
  const mounts = pod.spec.containers[0]?.volumeMounts ?? [];
  const [nearest] = mounts
    .filter(({ mountPath }) => `${checkpointPath}/`.startsWith(`${path.resolve('/', mountPath)}/`.replace('//', '/')))
    .sort((a, b) => path.resolve('/', b.mountPath).length - path.resolve('/', a.mountPath).length);
  return pod.spec.volumes?.find(({ name }) => name === nearest?.name);
}
