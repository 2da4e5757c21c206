import { delimiter, dirname } from 'node:path';
import { type HostPorts, hostPortsVariable, localPodIp } from '@hayate/crds/host-ports.ts';
import { programMount } from '@hayate/crds/program.ts';
import { parseQuantity } from '@hayate/crds/quantity.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import type { Pod } from '../pod.ts';
import { type Configuration, sourceKey } from './configuration.ts';

/** What the kubelet adds to a pod's own spec. */
export interface PodFacts {
  hostPorts: HostPorts;
  nodeName: string;
  hostsFile: string;
  terminationLog: string;
  volume: string;
  /** Where the files of the ConfigMap with the training program lie, if there is one. */
  program?: string;
  /** GPUs that are the pod's own, by their names for CUDA_VISIBLE_DEVICES. */
  gpus: readonly string[];
  /** What this machine has, by resource: `cpu` in cores, `memory` in bytes. A container without limits may use it all. */
  capacity: Readonly<Record<string, number>>;
  /** The ConfigMaps and Secrets that the container names, as far as they are there. */
  configuration: Configuration;
}

/** The only variables that a pod inherits from the kubelet. NODE_OPTIONS of a debugger, for example, is not passed on. */
const inherited: readonly string[] = [
  'PATH',
  'HOME',
  'TMPDIR',
  'LANG',
  'TZ',
  // Which engine and device the workers of this machine use, and where to find the engine's and the GPU's libraries.
  'HAYATE_ENGINE',
  'HAYATE_DEVICE',
  'HAYATE_NATIVE_THREADS',
  'HAYATE_GPU_MEMORY_LIMIT_MIB',
  'HAYATE_GPU_ALLOCATOR',
  'HAYATE_GPU_DETERMINISTIC',
  'HAYATE_GPU_LAYOUT',
  'XDG_CACHE_HOME',
  // Certificates that this machine trusts. A program may fetch its data and weights.
  'NODE_EXTRA_CA_CERTS',
  'NODE_USE_SYSTEM_CA',
  'LD_LIBRARY_PATH',
  'CUDA_MPS_PIPE_DIRECTORY',
];
/** Begins the names of NCCL's settings, such as NCCL_SOCKET_IFNAME and NCCL_DEBUG. */
const ncclPrefix = 'NCCL_';

/**
 * Environment of a pod's process: a few variables of the kubelet, and then those of the container. `$(NAME)` in a value refers to a
 * variable before it. As in a container, the process sees only the GPUs granted to its pod, even if the manifest sets
 * CUDA_VISIBLE_DEVICES.
 */
export function podEnvironment(
  pod: Pod,
  container: Container,
  facts: PodFacts,
  host: NodeJS.ProcessEnv,
  nodePath: string,
): Record<string, string> {
  const env = inheritedVariables(host);
  // Everything on one machine listens on loopback. NCCL would take another network first.
  env['NCCL_SOCKET_IFNAME'] ??= 'lo';
  env['PATH'] = [dirname(nodePath), env['PATH'] ?? '/usr/local/bin:/usr/bin:/bin'].join(delimiter);
  // As in a cluster, a pod that requests no GPU sees none, unless HAYATE_DEVICE=gpu lets all pods share this machine's.
  const shared = host['HAYATE_DEVICE'] === 'gpu' ? host['CUDA_VISIBLE_DEVICES'] : '';
  if (shared !== undefined) env['CUDA_VISIBLE_DEVICES'] = shared;
  env['HOSTNAME'] = pod.spec.hostname ?? pod.metadata.name;
  containerVariables(pod, container, facts, env);
  if (facts.gpus.length > 0) env['CUDA_VISIBLE_DEVICES'] = facts.gpus.join(',');
  env['HAYATE_POD_IP'] = localPodIp;
  env[hostPortsVariable] = JSON.stringify(facts.hostPorts);
  env['HAYATE_HOSTS_FILE'] = facts.hostsFile;
  env['HAYATE_TERMINATION_LOG'] = facts.terminationLog;
  env['HAYATE_VOLUME'] = facts.volume;
  if (facts.program !== undefined) env[programMount.variable] = facts.program;
  return env;
}

/** What pods see of the variables of this machine. */
export function inheritedVariables(host: NodeJS.ProcessEnv): Record<string, string> {
  // Without a prototype: $(constructor) is no variable.
  const env = Object.create(null) as Record<string, string>;
  for (const [name, value] of Object.entries(host)) {
    if (value !== undefined && (inherited.includes(name) || name.startsWith(ncclPrefix))) env[name] = value;
  }
  return env;
}

/** Adds a container's own variables to `env`, which they may refer to. */
export function containerVariables(
  pod: Pod,
  container: Container,
  facts: Pick<PodFacts, 'nodeName' | 'capacity' | 'configuration'>,
  env: Record<string, string>,
): Record<string, string> {
  for (const { prefix = '', configMapRef, secretRef } of container.envFrom ?? []) {
    const source =
      configMapRef === undefined
        ? secretRef && valuesOf(facts, 'Secret', secretRef)
        : valuesOf(facts, 'ConfigMap', configMapRef);
    for (const [key, value] of Object.entries(source ?? {})) env[`${prefix}${key}`] = value;
  }
  for (const variable of container.env ?? []) {
    const value =
      variable.valueFrom === undefined
        ? expand(variable.value ?? '', env)
        : referredValue(pod, container, facts, variable.valueFrom);
    if (value !== undefined) env[variable.name] = value;
  }
  return env;
}

type VariableFacts = Parameters<typeof containerVariables>[2];

/** A value by its key. Keys come from manifests, so `constructor` must not find what every object inherits. */
const ownValue = (values: Readonly<Record<string, string>> | undefined, key: string) =>
  values !== undefined && Object.hasOwn(values, key) ? values[key] : undefined;

const valuesOf = ({ configuration }: VariableFacts, kind: 'ConfigMap' | 'Secret', { name = '' }: { name?: string }) =>
  configuration.get(sourceKey({ kind, name }));

/** Undefined if the source is optional and missing. */
function referredValue(
  pod: Pod,
  container: Container,
  facts: VariableFacts,
  {
    fieldRef,
    resourceFieldRef,
    configMapKeyRef,
    secretKeyRef,
  }: NonNullable<NonNullable<Container['env']>[number]['valueFrom']>,
): string | undefined {
  if (fieldRef !== undefined) return podField(pod, facts, fieldRef.fieldPath);
  if (configMapKeyRef !== undefined)
    return ownValue(valuesOf(facts, 'ConfigMap', configMapKeyRef), configMapKeyRef.key);
  if (secretKeyRef !== undefined) return ownValue(valuesOf(facts, 'Secret', secretKeyRef), secretKeyRef.key);
  if (resourceFieldRef === undefined) return undefined;
  const { containerName, resource, divisor } = resourceFieldRef;
  const of = pod.spec.containers.find(({ name }) => name === containerName) ?? container;
  const amount = resourceAmount(of, resource, facts.capacity) / (parseQuantity(divisor) || 1);
  // Kubernetes rounds up. A floating point division can be slightly above a whole number.
  return String(Math.ceil(Number(amount.toPrecision(12))));
}

/** Value of `limits.cpu` and the like. A missing limit means the machine's capacity, a missing request the limit. */
function resourceAmount({ resources }: Container, field: string, capacity: PodFacts['capacity']): number {
  const [kind, name = ''] = field.split(/\.(.*)/);
  const limit = parseQuantity(resources?.limits?.[name]);
  if (kind === 'requests') return parseQuantity(resources?.requests?.[name]) ?? limit ?? 0;
  return limit ?? capacity[name] ?? 0;
}

function podField(pod: Pod, facts: VariableFacts, fieldPath: string): string | undefined {
  const { metadata } = pod;
  const keyed = /^metadata\.(labels|annotations)\['(.+)'\]$/.exec(fieldPath);
  if (keyed !== null) {
    return ownValue(keyed[1] === 'labels' ? metadata.labels : metadata.annotations, keyed[2] ?? '') ?? '';
  }
  switch (fieldPath) {
    case 'metadata.name':
      return metadata.name;
    case 'metadata.namespace':
      return metadata.namespace;
    case 'metadata.uid':
      return metadata.uid;
    case 'spec.nodeName':
      return facts.nodeName;
    case 'status.podIP':
    case 'status.podIPs':
    case 'status.hostIP':
    case 'status.hostIPs':
      return localPodIp;
    case 'spec.serviceAccountName':
      return 'default';
    default:
      return undefined;
  }
}

/** `$(NAME)` → its value; an unknown name stays as it is, `$$(NAME)` means a literal `$(NAME)`. */
export function expand(text: string, env: Readonly<Record<string, string>>): string {
  return text.replace(/(\$?)\$\(([A-Za-z_][\w.-]*)\)/g, (whole, escape: string, name: string) =>
    escape === '$' ? whole.slice(1) : (env[name] ?? whole),
  );
}
