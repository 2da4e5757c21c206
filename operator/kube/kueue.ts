import { hostnameLabel, type Pod } from './core.ts';
import type { KubeObject, Resource } from './object.ts';
import type { OptionalCache } from './optional-api.ts';

/* The parts of Kueue's API that the operator uses. Source: sigs.k8s.io/kueue v0.19, apis/kueue/v1beta2. */

export const kueueGroup = 'kueue.x-k8s.io';
const resourceOf = (plural: string): Resource => ({ group: kueueGroup, version: 'v1beta2', plural });

export const kueueResources = {
  workloads: resourceOf('workloads'),
  localQueues: resourceOf('localqueues'),
  flavors: resourceOf('resourceflavors'),
  workloadPriorityClasses: resourceOf('workloadpriorityclasses'),
  priorityClasses: { group: 'scheduling.k8s.io', version: 'v1', plural: 'priorityclasses' },
} as const;

export interface KueueCaches {
  workloads: OptionalCache<Workload>;
  localQueues: OptionalCache<LocalQueue>;
  flavors: OptionalCache<ResourceFlavor>;
  workloadPriorityClasses: OptionalCache<PriorityClass>;
  priorityClasses: OptionalCache<PriorityClass>;
}

type Strings = Record<string, string>;
type Tolerations = NonNullable<Pod['spec']['tolerations']>;

export interface LocalQueue extends KubeObject {
  spec?: { clusterQueue: string };
  status?: { pendingWorkloads?: number };
}

export interface ResourceFlavor extends KubeObject {
  spec?: { nodeLabels?: Strings; tolerations?: Tolerations };
}

export interface PriorityClass extends KubeObject {
  value: number;
  globalDefault?: boolean;
}

/** The fields to add to each pod when Kueue admits a Workload. */
export interface PodSetUpdate {
  labels?: Strings | undefined;
  annotations?: Strings | undefined;
  nodeSelector?: Strings | undefined;
  tolerations?: Tolerations | undefined;
}

export interface WorkloadCondition {
  type: string;
  status: string;
  reason: string;
  message: string;
  lastTransitionTime: string;
}

/** The topology domains, such as racks, that Kueue chose for the pods. `levels` lists their node label keys. */
interface TopologyAssignment {
  levels: string[];
  slices: {
    valuesPerLevel: { universal?: string; individual?: { prefix?: string; roots: string[]; suffix?: string } }[];
  }[];
}

export interface Workload extends KubeObject {
  spec: {
    queueName: string;
    podSets: { count: number; minCount?: number | undefined; [field: string]: unknown }[];
    active?: boolean;
    priority?: number;
    priorityClassRef?: { group: string; kind: string; name: string } | undefined;
    maximumExecutionTimeSeconds?: number | undefined;
  };
  status?: {
    conditions?: WorkloadCondition[];
    admission?: {
      clusterQueue: string;
      podSetAssignments: { count?: number; flavors?: Strings; topologyAssignment?: TopologyAssignment }[];
    };
    admissionChecks?: { name: string; state: string; message: string; podSetUpdates?: PodSetUpdate[] }[];
    reclaimablePods?: { name: string; count: number }[];
    unhealthyNodes?: { name: string }[];
    accumulatedPastExecutionTimeSeconds?: number;
  };
}

export function workloadCondition({ status }: Workload, type: string): WorkloadCondition | undefined {
  return status?.conditions?.find((condition) => condition.type === type);
}

export function trueCondition(workload: Workload, type: string): WorkloadCondition | undefined {
  const condition = workloadCondition(workload, type);
  return condition?.status === 'True' ? condition : undefined;
}

export function hasQuota(workload: Workload): boolean {
  return trueCondition(workload, 'QuotaReserved') !== undefined;
}

/** Returns the node label keys that Kueue places the pods by. Undefined without topology-aware scheduling. */
export function topologyLevels({ status }: Workload): string[] | undefined {
  return status?.admission?.podSetAssignments[0]?.topologyAssignment?.levels;
}

export function isOnHold(workload: Workload): boolean {
  return workloadCondition(workload, 'QuotaReserved')?.reason === 'OnHold';
}

/** Returns the hostnames of the nodes that Kueue chose for the pods. Undefined if Kueue chose no specific nodes. */
export function assignedHostnames({ status }: Workload): string[] | undefined {
  const { levels, slices = [] } = status?.admission?.podSetAssignments[0]?.topologyAssignment ?? {};
  if (levels?.at(-1) !== hostnameLabel) return undefined;
  return slices.flatMap(({ valuesPerLevel }) => {
    const { universal, individual } = valuesPerLevel.at(-1) ?? {};
    const { prefix = '', roots = [], suffix = '' } = individual ?? {};
    return universal ?? roots.map((root) => prefix + root + suffix);
  });
}
