import type {
  V1Container,
  V1NodeSpec,
  V1PersistentVolumeSpec,
  V1PodSpec,
  V1ServiceSpec,
  V1Volume,
  V1VolumeMount,
} from '@kubernetes/client-node';
import type { KubeObject, Resource } from './object.ts';

export const podResource: Resource = { group: '', version: 'v1', plural: 'pods' };
export const nodeResource: Resource = { group: '', version: 'v1', plural: 'nodes' };
export const persistentVolumeResource: Resource = { group: '', version: 'v1', plural: 'persistentvolumes' };
export const serviceResource: Resource = { group: '', version: 'v1', plural: 'services' };
export const secretResource: Resource = { group: '', version: 'v1', plural: 'secrets' };
export const networkPolicyResource: Resource = { group: 'networking.k8s.io', version: 'v1', plural: 'networkpolicies' };
export const eventResource: Resource = { group: '', version: 'v1', plural: 'events' };

export const hostnameLabel = 'kubernetes.io/hostname';

export interface Terminated {
  exitCode: number;
  signal?: number;
  reason?: string;
  message?: string;
  startedAt?: string;
  finishedAt?: string;
}

export interface ContainerStatus {
  name: string;
  image?: string;
  imageID?: string;
  containerID?: string;
  ready?: boolean;
  started?: boolean;
  restartCount?: number;
  lastState?: { terminated?: Terminated };
  state?: {
    waiting?: { reason?: string; message?: string };
    running?: { startedAt?: string };
    terminated?: Terminated;
  };
}

/** Turns a class of @kubernetes/client-node into the type of its plain JSON form. */
type Plain<T> = T extends object ? { [Field in keyof T]: Plain<T[Field]> } : T;

export type Container = Plain<V1Container>;
export type Volume = Plain<V1Volume>;
export type VolumeMount = Plain<V1VolumeMount>;

export interface Pod extends KubeObject {
  spec: Plain<V1PodSpec>;
  status?: {
    phase?: string;
    reason?: string;
    message?: string;
    nominatedNodeName?: string;
    hostIP?: string;
    podIP?: string;
    podIPs?: { ip: string }[];
    startTime?: string;
    qosClass?: string;
    conditions?: { type: string; status: string; reason?: string; message?: string; lastTransitionTime?: string }[];
    initContainerStatuses?: ContainerStatus[];
    containerStatuses?: ContainerStatus[];
  };
}

export interface Node extends KubeObject {
  spec?: Pick<Plain<V1NodeSpec>, 'taints' | 'unschedulable'> | undefined;
  status?: {
    allocatable?: Record<string, string> | undefined;
    conditions?:
      | { type: string; status: string; message?: string | undefined; lastTransitionTime?: string | undefined }[]
      | undefined;
  };
}

export interface PersistentVolume extends KubeObject {
  spec?: Pick<Plain<V1PersistentVolumeSpec>, 'claimRef' | 'nodeAffinity'> | undefined;
}

export interface Service extends KubeObject {
  spec: Plain<V1ServiceSpec>;
}

export interface Secret extends KubeObject {
  type: string;
  immutable?: boolean;
  /** Values are base64-encoded. */
  data: Record<string, string>;
}

export interface NetworkPolicy extends KubeObject {
  spec: object;
}

export interface CoreEvent extends KubeObject {
  involvedObject: { apiVersion: string; kind: string; namespace: string; name: string; uid: string };
  type: 'Normal' | 'Warning';
  reason: string;
  message: string;
  count: number;
  firstTimestamp: string;
  lastTimestamp: string;
  source: { component: string };
  reportingComponent: string;
  reportingInstance: string;
}

/** True if all containers of the pod have exited for good. */
export function hasEnded({ status }: Pod): boolean {
  return status?.phase === 'Succeeded' || status?.phase === 'Failed';
}
