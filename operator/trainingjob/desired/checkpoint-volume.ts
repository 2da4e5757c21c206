import path from 'node:path/posix';
import { isS3Url, sharedStorageAdvice, volumeName, volumePath } from '@hayate/crds/checkpoint.ts';
import { isDeletedWithPod, isEmptyDir, mayShareStorage } from '@hayate/crds/pod-resources.ts';
import type { TrainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { hasEnded, type Pod, type Volume, type VolumeMount } from '../../kube/core.ts';
import type { DesiredCondition } from '../conditions.ts';
import { type Job, workerContainer } from './labels.ts';
import { volumeAccess } from './pod-defaults.ts';

type Checkpoint = TrainingJobSpec['checkpoint'];
type Template = TrainingJobSpec['workers']['template'];

/**
 * Mounts the checkpoint volume in the pod of rank 0. Other ranks do not mount it, because most volumes are
 * ReadWriteOnce. Instead, rank 0 sends them the restored state.
 *
 * The checkpoint volume is the first of these that exists:
 * 1. The PVC in `checkpoint.volumeClaimName`. If the pod template has a volume with this PVC, that volume is mounted
 *    again, because the kubelet of Kubernetes 1.34 never starts a pod that mounts one PVC through two volumes.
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
  const given = claimName === undefined ? volumes.find(isNamedForCheckpoints) : volumes.find(hasClaim(claimName));
  const source = claimName === undefined ? { emptyDir: {} } : { persistentVolumeClaim: { claimName } };
  const volume = given ?? { name: volumeName, ...source };
  // Remove any existing volume of the same name before adding the checkpoint volume, as names must be unique.
  const otherVolumes = volumes.filter(({ name }) => name !== volume.name);
  const volumeMounts = [...elsewhere, { name: volume.name, mountPath: volumePath }];
  return {
    ...pod,
    spec: {
      ...pod.spec,
      securityContext: { ...volumeAccess, ...pod.spec.securityContext },
      volumes: [...otherVolumes, volume],
      containers: [{ ...worker, env, volumeMounts }, ...others],
    },
  };
}

const isNamedForCheckpoints = ({ name }: Volume) => name === volumeName;
const hasClaim = (claimName: string) => (volume: Volume) => volume.persistentVolumeClaim?.claimName === claimName;

/** Returns an error message if the pod template's volumes keep rank 0 from writing to `checkpoint.volumeClaimName`. */
export function checkpointClaimProblem({ workers, checkpoint }: TrainingJobSpec): string | undefined {
  const { volumeClaimName: claimName } = checkpoint;
  if (claimName === undefined) return undefined;
  const { volumes } = (workers.template.spec ?? {}) as Partial<Pod['spec']>;
  const [volume, duplicate] = volumes?.filter(hasClaim(claimName)) ?? [];
  if (volume === undefined) return undefined;
  const ofDefaults = 'To change a volume of the job defaults, give workers.template a volume of the same name';
  if (duplicate !== undefined)
    return `the volumes ${volume.name} and ${duplicate.name} both have the claim ${claimName}, which can keep a pod from starting; keep one of these volumes, and mount it at each path. ${ofDefaults}`;
  if (volume.persistentVolumeClaim?.readOnly !== true) return undefined;
  return `the volume ${volume.name} has the claim ${claimName} with readOnly: true, but the job writes its checkpoints to that claim; move readOnly: true from the volume's persistentVolumeClaim to its entry in volumeMounts. ${ofDefaults}`;
}

/**
 * Returns a message if this pod is blocked because a pod on a different node uses the same PVC. The kubelet reports
 * this conflict only in events, and the operator has no permission to read events. So this function infers the conflict
 * from the list of other pods.
 */
export function claimProblem(pod: Pod, checkpoint: Checkpoint, others: () => readonly Pod[]): string | undefined {
  const { nodeName, volumes } = pod.spec;
  const { namespace } = pod.metadata;
  const claimName =
    checkpoint.volumeClaimName ?? volumes?.find(isNamedForCheckpoints)?.persistentVolumeClaim?.claimName;
  if (claimName === undefined || nodeName === undefined) return undefined;
  const usesClaim = (each: Pod) => volumeAt(each, volumePath)?.persistentVolumeClaim?.claimName === claimName;
  if (!usesClaim(pod)) return undefined;
  const user = others().find((other) => {
    const isElsewhere = other.spec.nodeName !== undefined && other.spec.nodeName !== nodeName;
    return !hasEnded(other) && isElsewhere && other.metadata.namespace === namespace && usesClaim(other);
  });
  if (user === undefined) return undefined;
  return `PersistentVolumeClaim ${claimName} is in use by ${user.metadata.name} on node ${user.spec.nodeName}, and most volumes can be attached to only one node`;
}

export const checkpointPathOf = ({ directory }: Pick<Checkpoint, 'directory'>) => path.resolve(volumePath, directory);

export function checkpointsPersistent(pod: Pod, { directory }: Pick<Checkpoint, 'directory'>): DesiredCondition {
  if (isS3Url(directory)) {
    const message = `checkpoints and trained weights are in ${directory}`;
    return { type: 'CheckpointsPersistent', status: true, reason: 'InObjectStorage', message };
  }
  const checkpointPath = checkpointPathOf({ directory });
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
  return hasSharedVolume === true || checkpointsPersistent(rank0Of(workers.template, checkpoint), checkpoint).status;
}

/** Whether `template` itself has an emptyDir that receives the checkpoints. The operator's own does not count. */
export function mountsEmptyDirForCheckpoints(template: Template, checkpoint: Checkpoint): boolean {
  const volume = volumeAt(rank0Of(template, checkpoint), checkpointPathOf(checkpoint));
  return volume !== undefined && isEmptyDir(volume) && template.spec?.volumes?.some((own) => own === volume) === true;
}

/** The volumes and mounts that the pod of rank 0 gets from `template`. */
function rank0Of(template: Template, checkpoint: Checkpoint): Pod {
  const { containers, volumes } = (template.spec ?? {}) as Partial<Pod['spec']>;
  return withCheckpointVolume({ spec: { containers: [containers?.[0] ?? {}], volumes } } as Pod, 0, checkpoint);
}

/** Returns an error message if the weights are sharded across pods that cannot share the checkpoint directory. */
export function sharedStorageProblem(job: Job): string | undefined {
  const { memory, workers, checkpoint } = job.spec;
  if (memory.sharding !== 'Full' || mayShareStorage(job.spec)) return undefined;
  const checkpointPath = checkpointPathOf(checkpoint);
  return `memory.sharding: Full shards the weights across ${workers.replicas} pods, but they do not share ${checkpointPath}; ${sharedStorageAdvice}${checkpoint.volumeClaimName === undefined ? '' : ', and omit checkpoint.volumeClaimName, which only rank 0 mounts'}`;
}

function volumeAt(pod: Pod, checkpointPath: string): Volume | undefined {
  const mount = mountAt(pod, checkpointPath);
  return pod.spec.volumes?.find(({ name }) => name === mount?.name);
}

/** Returns the worker container's mount that contains `checkpointPath`, if any. */
export function mountAt(pod: Pod, checkpointPath: string): VolumeMount | undefined {
  const mounts = workerContainer(pod)?.volumeMounts ?? [];
  const [nearest] = mounts
    .filter(({ mountPath }) => `${checkpointPath}/`.startsWith(`${path.resolve('/', mountPath)}/`.replace('//', '/')))
    .sort((a, b) => path.resolve('/', b.mountPath).length - path.resolve('/', a.mountPath).length);
  return nearest;
}
