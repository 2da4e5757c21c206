/** The reader pod: a temporary pod through which the CLI reads the checkpoint volume of a job that does not run. */
import { posix } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { volumePath } from '@hayate/crds/checkpoint.ts';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { unlessAborted } from '@hayate/crds/unless-aborted.ts';
import type { KubeClient } from '@hayate/operator/kube/client.ts';
import { type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { ApiError, isConflict, isNotFound } from '@hayate/operator/kube/errors.ts';
import { kueueGroup } from '@hayate/operator/kube/kueue.ts';
import { mountAt } from '@hayate/operator/trainingjob/desired/checkpoint-volume.ts';
import { workerContainer } from '@hayate/operator/trainingjob/desired/labels.ts';
import { stuckContainer } from '@hayate/operator/trainingjob/failure/diagnosis.ts';

import { CommandError } from '../command-error.ts';

export const readerContainerName = 'reader';
export const withoutReaderAdvice =
  'to export without a reader pod, see docs/guides/jobs.md#export-without-a-reader-pod';

/** The time limits for the start of a reader pod. `startSeconds` includes scheduling and image pull. */
const schedulingSeconds = 120;
const startSeconds = 600;
const readerLifetimeSeconds = 24 * 3600;
/**
 * The command of the reader pod. The command exits once no file has been read for 30 minutes. The pod therefore
 * releases the checkpoint volume even if the CLI is killed before it can delete the pod.
 */
const untilIdle =
  'idle=0; while [ $idle -lt 1800 ]; do sleep 1; idle=$((idle + 1)); if grep -sqx dd /proc/[0-9]*/comm; then idle=0; fi; done';
/**
 * The reader pod sets requests and limits, because a CPU or memory ResourceQuota would otherwise reject the pod. The
 * requests are high enough for a usual LimitRange, which sets a minimum, or a maximum ratio of limit to request.
 */
const readerResources = { requests: { cpu: '250m', memory: '256Mi' }, limits: { cpu: '1', memory: '256Mi' } };

export interface PodAccess {
  client: Pick<KubeClient, 'list' | 'get' | 'create' | 'delete'>;
  signal: AbortSignal;
  /** Shows a line to the user. */
  notice: (line: string) => void;
}

type PlacementFields = Pick<Pod['spec'], 'nodeSelector' | 'affinity'>;

/**
 * Returns an idle pod that has the image and the checkpoint volume of `worker`. The job owns the new pod.
 * @throws CommandError if the worker's image is unknown
 */
export function readerPod(job: TrainingJob, worker: Pod, suffix: string, placement: PlacementFields = {}): Pod {
  const { name, namespace, uid } = job.metadata;
  const { image, securityContext } = workerContainer(worker) ?? {};
  if (!image) {
    throw new CommandError('BadInput', `job ${name} has no pod, and its image is not known; wait until it has started`);
  }
  const { volumes, imagePullSecrets, securityContext: podSecurity, serviceAccountName, tolerations } = worker.spec;
  // Mount only the checkpoint volume, since the job's other claims, Secrets and ConfigMaps may have been deleted.
  // Omit the volume's other mounts too, because their `subPathExpr` may need the worker's environment variables.
  const mount = mountAt(worker, posix.resolve(volumePath, job.spec.checkpoint.directory));
  const owner = { apiVersion: `${resource.group}/${resource.version}`, kind: 'TrainingJob', name, uid };
  return {
    apiVersion: 'v1',
    kind: 'Pod',
    metadata: { name: `${name}-export-${suffix}`, namespace, ...labelsAndAnnotationsOf(job), ownerReferences: [owner] },
    spec: {
      restartPolicy: 'Never',
      activeDeadlineSeconds: readerLifetimeSeconds,
      terminationGracePeriodSeconds: 0,
      containers: [
        {
          name: readerContainerName,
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
      ...placement,
    } as Pod['spec'],
  };
}

function labelsAndAnnotationsOf(job: TrainingJob): Pick<Pod['metadata'], 'labels' | 'annotations'> {
  const { labels = {}, annotations = {} } = job.spec.workers.template.metadata ?? {};
  // An admission policy may require the job's labels. With Kueue's labels, the reader would wait in the job's queue.
  const ownLabels = Object.entries(labels).filter(([key]) => !key.includes(`${kueueGroup}/`));
  // GKE needs these annotations to mount a bucket. Other annotations could request RDMA networks or a gang.
  const bucketAnnotations = Object.entries(annotations).filter(([key]) => key.startsWith('gke-gcsfuse/'));
  // Opt out of service meshes. The reader needs no network, and a proxy would keep its pod running after it has exited.
  return {
    labels: { ...Object.fromEntries(ownLabels), 'sidecar.istio.io/inject': 'false' },
    annotations: { ...Object.fromEntries(bucketAnnotations), 'linkerd.io/inject': 'disabled' },
  };
}

/**
 * Chooses where to try again if the first reader pod has not found the job's files: on the node of rank 0, or else on a
 * node that the job could use. Returns undefined if that would require nothing new. The affinity is required, because
 * the scheduler may ignore a preference for a busy node.
 */
export function secondPlacement(
  job: TrainingJob,
  worker: Pod,
  firstReader: Pod,
): { fields: PlacementFields; description: string } | undefined {
  const { nodeName } = worker.spec;
  if (nodeName) {
    if (nodeName === firstReader.spec.nodeName) return undefined;
    const term = { matchFields: [{ key: 'metadata.name', operator: 'In', values: [nodeName] }] };
    const nodeAffinity = { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: [term] } };
    return { fields: { affinity: { nodeAffinity } }, description: `node ${nodeName}, where rank 0 ran` };
  }
  const { nodeSelector = {}, affinity } = (job.spec.workers.template.spec ?? {}) as PlacementFields;
  const required = affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution;
  if (required === undefined && Object.keys(nodeSelector).length === 0) return undefined;
  const nodeAffinity = required && { requiredDuringSchedulingIgnoredDuringExecution: required };
  const fields = { nodeSelector, ...(nodeAffinity && { affinity: { nodeAffinity } }) };
  return { fields, description: "a node that matches the job's node selector and node affinity" };
}

/**
 * Creates a reader pod, and waits until it runs. Deletes the pod if it throws.
 * @throws CommandError if the pod does not start, ApiError, or the reason of `access.signal`
 */
export async function startReader(manifest: Pod, access: PodAccess): Promise<Pod> {
  const { client, signal } = access;
  signal.throwIfAborted();
  // Let this request finish even after an interrupt. Otherwise the pod could exist without being deleted.
  let pod = await client.create<Pod>(podResource, manifest);
  const { namespace, name } = pod.metadata;
  access.notice(`waiting for the reader pod ${name}`);
  try {
    for (let seconds = 0; seconds < startSeconds; seconds++) {
      pod = await unlessAborted(client.get<Pod>(podResource, namespace, name), signal);
      if (pod.status?.phase === 'Running') return pod;
      if (pod.status?.phase === 'Failed' || stuckContainer(pod) !== undefined) break;
      if (seconds >= schedulingSeconds && pod.spec.nodeName === undefined) break;
      await sleep(1000, undefined, { signal });
    }
    const problem = `the reader pod ${name} did not start: ${startProblemOf(pod)}`;
    throw new CommandError('BadInput', `${problem}; ${withoutReaderAdvice}`);
  } catch (error) {
    await deleteReader(pod, access);
    throw error;
  }
}

/** Warns if the pod cannot be deleted. Throwing would fail a finished export, or hide the error that has ended it. */
export async function deleteReader({ metadata }: Pod, { client, signal, notice }: PodAccess): Promise<void> {
  const { namespace = '', name, uid = '' } = metadata;
  if (signal.aborted) notice(`deleting the reader pod ${name}; another Ctrl-C would leave it behind`);
  await client.delete(podResource, namespace, name, { uid }).catch((error: unknown) => {
    if (!(error instanceof ApiError)) throw error;
    if (isNotFound(error) || isConflict(error)) return;
    const advice = `it will exit within 30 minutes. To release its volume now: kubectl --namespace ${namespace} delete pod ${name}`;
    notice(`warning: the reader pod was not deleted (${error.serverMessage}); ${advice}`);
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
