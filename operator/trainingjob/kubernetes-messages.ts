/**
 * Parses the messages of the scheduler, the kubelet and the API server, for facts that have no structured field.
 * Kubernetes may reword its messages, so all matching of their text is kept in this module.
 */
import { parseQuantity } from '@hayate/crds/quantity.ts';
import type { Pod, Terminated } from '../kube/core.ts';

/** The causes in the scheduler's Unschedulable message. Different nodes may be rejected for different causes. */
export interface SchedulingFailure {
  message: string;
  /** The resources that at least one node is short of, such as `nvidia.com/gpu`. */
  insufficient: string[];
  /** Whether other pods block this pod for another reason: the pod limit, devices, host ports or anti-affinity. */
  hasOtherConflict: boolean;
  /** Whether suitable nodes are occupied, so that the pod may fit once other pods end. */
  isContended: boolean;
  /** Whether the scheduler examined and rejected nodes. If not, the cause is the pod's gang or its volume claims. */
  blamesNodes: boolean;
  /** Whether the pod waits for the other pods of its gang. The pod itself may fit on a node. */
  blamesGang: boolean;
  blamesVolume: boolean;
  blamesHostPorts: boolean;
}

/** Matches the scheduler's messages for a node that cannot reach a volume (plugins VolumeBinding and VolumeZone). */
const volumeElsewhere =
  /volume node affinity conflict|PersistentVolume's node affinity|no available volume zone|plugin\(s\) \[[\w ,]*VolumeBinding/;

/** Parses a scheduler message, or a job condition that quotes the message. Source: pkg/scheduler/framework/plugins. */
export function parseSchedulingFailure(message: string): SchedulingFailure {
  const insufficient = [...message.matchAll(/Insufficient ([\w./-]*\w)/g)].map(([, name]) => name!);
  const hasOtherConflict = /Too many pods|cannot allocate all claims|free ports|anti-affinity/.test(message);
  return {
    message,
    insufficient,
    hasOtherConflict,
    isContended: insufficient.length > 0 || hasOtherConflict,
    blamesNodes: /node\(s\)|Insufficient|Too many pods/.test(message),
    blamesGang: /pod ?group|gang/i.test(message) && !message.includes('affinity'),
    blamesVolume: volumeElsewhere.test(message) || /persistent ?volume/i.test(message),
    blamesHostPorts: message.includes('free ports'),
  };
}

const trailingPunctuation = /(?<![.\s])[.\s]+$/;

/** Shortens a scheduler message by removing the long explanation of why preemption would not help. */
export function withoutPreemption(message: string): string {
  return message.replace(/(no new claims to deallocate, )?preemption: .*$/s, '').replace(trailingPunctuation, '');
}

/** Why a pod is unschedulable. Undefined if the pod is schedulable or is only waiting for preempted pods to end. */
export function schedulingFailureOf({ status }: Pod): SchedulingFailure | undefined {
  const scheduled = status?.conditions?.find(({ type }) => type === 'PodScheduled');
  if (scheduled?.reason !== 'Unschedulable' || status?.nominatedNodeName) return undefined;
  return parseSchedulingFailure(scheduled.message ?? '');
}

/** Whether a NotFound error is about the namespace, and not about the object or its CRD. */
export function isNamespaceMissing(message: string): boolean {
  return message.startsWith('namespaces ');
}

export function isQuotaExceeded(message: string): boolean {
  return message.includes('exceeded quota');
}

/**
 * Parses an "exceeded quota" error. For each exceeded resource, returns the pod's request and the quota's limit.
 * Source: k8s.io/apiserver, plugin/resourcequota/controller.go.
 */
export function parseExceededQuota(message: string): Record<'requests' | 'limits', Map<string, number>> | undefined {
  const [, requested, limited] = /requested: (\S+), used: \S+, limited: ([^\s;)]+)/.exec(message) ?? [];
  if (requested === undefined || limited === undefined) return undefined;
  return { requests: amountsIn(requested), limits: amountsIn(limited) };
}

function amountsIn(list: string): Map<string, number> {
  const pairs = list.split(',').map((pair) => pair.split('='));
  return new Map(pairs.map(([name = '', amount]) => [name, parseQuantity(amount) ?? 0]));
}

export function namesPod(message: string, { metadata }: Pod): boolean {
  return message.includes(`"${metadata.name}"`);
}

/** Whether an eviction message of the kubelet reports node pressure. Source: pkg/kubelet/eviction/helpers.go. */
export function isNodePressure(message: string): boolean {
  return message.includes('was low on');
}

/** Whether the message of a node's Ready condition reports a shutdown. Source: pkg/kubelet/nodeshutdown. */
export function isShuttingDown(message = ''): boolean {
  return message.includes('shutting down');
}

/** Removes "pleg was last seen active … ago" from a node's Ready message, because the time changes on every update. */
export function withoutAge(message = ''): string {
  return message.replace(/: pleg was last seen active[^\]]*/, '');
}

export function isPullError(reason: string | undefined): boolean {
  return reason === 'ErrImagePull' || reason === 'ImagePullBackOff';
}

/** Whether the kubelet rejected the pod because it had no room, was short of disk or memory, or was shutting down. */
export function isRejectedByNode({ status }: Pod): boolean {
  return /^(OutOf|NodeShutdown)/.test(status?.reason ?? '') || /node had condition/.test(status?.message ?? '');
}

/** Whether the kubelet refused to admit the pod. After a kubelet restart, this can also happen to a running pod. */
export function hasFailedAdmission({ status }: Pod): boolean {
  return /^(OutOf|NodeAffinity$|UnexpectedAdmissionError$|TaintToleration$)/.test(status?.reason ?? '');
}

/** Whether containerd or the kubelet reports that the container was lost, for example because the node rebooted. */
export function hasVanished({ exitCode, reason }: Terminated): boolean {
  return (exitCode === 255 && reason === 'Unknown') || reason === 'ContainerStatusUnknown';
}

/** Whether the container failed to start because its arguments and environment exceed the kernel's size limit. */
export function exceedsArgumentLimit({ exitCode, message = '' }: Terminated): boolean {
  return exitCode === 128 && /argument list too long|E2BIG/.test(message);
}

const known: readonly (readonly [RegExp, string])[] = [
  [
    /low on resource: (ephemeral-storage|inodes)/,
    'set resources.requests.ephemeral-storage in workers.template to what the pod writes (see hayate plan), or put HF_HOME and the checkpoints on a volume',
  ],
  [/low on resource: memory/, 'raise resources.requests.memory in workers.template (see hayate plan)'],
  [
    /ephemeral (local )?storage (limit|usage)|Usage of EmptyDir/,
    'raise that limit in workers.template (see hayate plan), or put HF_HOME and the checkpoints on a volume',
  ],
  [/exceeded quota/, 'the job is waiting for quota: stop other workloads, or raise the quota'],
  [
    /failed quota: \S+ must specify/,
    "the namespace's quota requires these resources: set them in resources of each container in workers.template",
  ],
  [/no PriorityClass with name/, 'correct priorityClassName in workers.template: kubectl get priorityclass'],
  [
    /violates PodSecurity/,
    'remove these settings from workers.template, or run the job in a namespace that allows them (label pod-security.kubernetes.io/enforce)',
  ],
  [
    /^(?=.*security context constraint).*fsGroup/s,
    "set securityContext.fsGroup in workers.template to the first number of the namespace's annotation openshift.io/sa.scc.supplemental-groups",
  ],
  [
    /has runAsNonRoot and image/,
    'set securityContext.runAsUser in workers.template to a user other than 0, or runAsNonRoot: false if the namespace allows root',
  ],
  [/serviceaccount "[^"]*" not found/, 'create the service account, or correct serviceAccountName in workers.template'],
  [/RuntimeClass "[^"]*" not found/, 'correct runtimeClassName in workers.template: kubectl get runtimeclass'],
  [
    /unbound immediate PersistentVolumeClaims|available persistent volumes to bind/,
    'a PersistentVolumeClaim is unbound: give it a storageClassName that exists, or make a storage class the default (kubectl get pvc,storageclass)',
  ],
  [/persistentvolumeclaim "[^"]*" not found/, 'create the claim, or correct its name'],
  [
    /Insufficient \S*(?:gpu|mig-)/,
    'no node has enough free GPUs: wait for other jobs, add nodes, or check that the device plugin runs (kubectl describe nodes)',
  ],
  [
    /non-empty scheduling gates/,
    'a queue has not released the pod yet; for Kueue, see kubectl describe workloads.kueue.x-k8s.io',
  ],
  [/failed calling webhook/, 'the job continues once the webhook responds: ask the administrator to restore it'],
  [/free ports/, 'jobs that share the host network of a node need different values of communication.port'],
  // The first matching entry is used. This entry precedes the entries for taints and labels, because their advice does
  // not help if the suitable nodes are full.
  [/Insufficient \S/, 'no suitable node has enough room: wait for other jobs, add nodes, or lower the requests'],
  // Kubernetes taints nodes that are down. Do not match those taints, because advice to tolerate them would be wrong.
  [
    /untolerated taint(?! \{node\.(cloudprovider\.)?kubernetes\.io\/)/,
    'add a toleration for the taint to workers.template, if the job may run there',
  ],
  [/node affinity\/selector/, 'correct nodeSelector or affinity in workers.template, or label the nodes'],
];

export function volumeAdvice(claims: readonly string[]): string {
  const volume = claims.length === 0 ? 'its volume' : `the volume of PersistentVolumeClaim ${claims.join(' or ')}`;
  return `the nodes that are left cannot reach ${volume}: wait for nodes in its zone, or use storage that all nodes reach, such as S3`;
}

export function withAdvice(message: string, pod?: Pod): string {
  // Advice about a volume takes precedence. If nodes cannot reach the volume, their taints and labels are irrelevant.
  const claims = (pod?.spec.volumes ?? []).flatMap(({ persistentVolumeClaim: claim }) => claim?.claimName ?? []);
  const advice = volumeElsewhere.test(message)
    ? volumeAdvice(claims)
    : known.find(([words]) => words.test(message))?.[1];
  return advice === undefined ? message : `${message.replace(trailingPunctuation, '')}; ${advice}`;
}
