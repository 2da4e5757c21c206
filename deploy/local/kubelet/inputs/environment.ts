import { delimiter, dirname } from 'node:path';
import { credentialsMount } from '@hayate/crds/credentials.ts';
import { type HostPorts, hostPortsVariable, localPodIp } from '@hayate/crds/host-ports.ts';
import { programMount } from '@hayate/crds/program.ts';
import { parseQuantity } from '@hayate/crds/quantity.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import type { Pod } from '../pod.ts';
import { type Configuration, sourceKey } from './configuration.ts';

export interface PodRuntime {
  hostPorts: HostPorts;
  nodeName: string;
  hostsFile: string;
  terminationLog: string;
  volume: string;
  /** The directory that holds the training program's files from a ConfigMap, if any. */
  program?: string;
  credentials?: string;
  /** The pod's GPUs, as CUDA_VISIBLE_DEVICES ids. */
  gpus: readonly string[];
  /** The node's capacity: `cpu` in cores, `memory` in bytes. It is the default for a container without limits. */
  capacity: Readonly<Record<string, number>>;
  /** The data of the ConfigMaps and Secrets that the pod refers to. Objects that do not exist are left out. */
  configuration: Configuration;
}

/** The variables that a pod inherits from the kubelet. Others, such as a debugger's NODE_OPTIONS, are dropped. */
const inherited: readonly string[] = [
  'PATH',
  'HOME',
  'TMPDIR',
  'LANG',
  'TZ',
  // Engine and device selection, thread counts, and library locations.
  'HAYATE_ENGINE',
  'HAYATE_DEVICE',
  'HAYATE_EXPERT_KERNELS',
  'PJRT_NPROC',
  'HAYATE_LOADER_THREADS',
  'HAYATE_GPU_MEMORY_LIMIT_MIB',
  'HAYATE_XLA_PLUGIN',
  'HAYATE_NCCL_LIBRARY',
  'XLA_FLAGS',
  'TF_CPP_MIN_LOG_LEVEL',
  'XDG_CACHE_HOME',
  'NODE_COMPILE_CACHE',
  // Access to data and weights.
  'NODE_EXTRA_CA_CERTS',
  'NODE_USE_SYSTEM_CA',
  'SSL_CERT_FILE',
  'REQUESTS_CA_BUNDLE',
  'CURL_CA_BUNDLE',
  ...['HTTP_PROXY', 'HTTPS_PROXY', 'NO_PROXY'].flatMap((name) => [name, name.toLowerCase()]),
  'HAYATE_LINK_TARGETS',
  'HAYATE_TOKEN_CACHE',
  'LD_LIBRARY_PATH',
  'GLIBC_TUNABLES',
  'CUDA_MPS_PIPE_DIRECTORY',
];
/** Variables with these prefixes are also inherited. They configure NCCL and the access to other services. */
const inheritedPrefixes = /^(NCCL|AWS|HF|MLFLOW)_/;

/**
 * Builds the environment of a pod's process. The container's variables override the variables inherited from the
 * kubelet. As in a container, the process sees only its pod's GPUs, even if the manifest sets CUDA_VISIBLE_DEVICES.
 */
export function podEnvironment(
  pod: Pod,
  container: Container,
  facts: PodRuntime,
  host: NodeJS.ProcessEnv,
  nodePath: string,
): Record<string, string> {
  const env = inheritedVariables(host);
  // Make NCCL use the loopback interface, which connects local pods. By default, NCCL prefers any other interface.
  env['NCCL_SOCKET_IFNAME'] ??= 'lo';
  // As in the worker images, make malloc use transparent huge pages, which avoid most page faults on large tensors.
  env['GLIBC_TUNABLES'] ??= 'glibc.malloc.hugetlb=1';
  env['PATH'] = [dirname(nodePath), env['PATH'] ?? '/usr/local/bin:/usr/bin:/bin'].join(delimiter);
  // Hide all GPUs from a pod that requests none, as a cluster does. But if the kubelet has HAYATE_DEVICE=gpu, all pods
  // see the host's GPUs.
  const shared = host['HAYATE_DEVICE'] === 'gpu' ? host['CUDA_VISIBLE_DEVICES'] : '';
  if (shared !== undefined) env['CUDA_VISIBLE_DEVICES'] = shared;
  env['HOSTNAME'] = pod.spec.hostname ?? pod.metadata.name;
  // The worker prefers http_proxy to HTTP_PROXY. Rename the inherited variables to uppercase, so that the manifest's
  // HTTP_PROXY can override them.
  for (const name of ['HTTP_PROXY', 'HTTPS_PROXY', 'NO_PROXY']) {
    const value = env[name.toLowerCase()];
    if (value) env[name] = value;
    delete env[name.toLowerCase()];
  }
  containerVariables(pod, container, facts, env);
  if (facts.gpus.length > 0) env['CUDA_VISIBLE_DEVICES'] = facts.gpus.join(',');
  env['HAYATE_POD_IP'] = localPodIp;
  env[hostPortsVariable] = JSON.stringify(facts.hostPorts);
  env['HAYATE_HOSTS_FILE'] = facts.hostsFile;
  env['HAYATE_TERMINATION_LOG'] = facts.terminationLog;
  env['HAYATE_VOLUME'] = facts.volume;
  if (facts.program !== undefined) env[programMount.variable] = facts.program;
  if (facts.credentials !== undefined) env[credentialsMount.variable] = facts.credentials;
  return env;
}

export function inheritedVariables(host: NodeJS.ProcessEnv): Record<string, string> {
  // `env` has no prototype. Otherwise `$(constructor)` in a manifest would expand to an inherited property.
  const env = Object.create(null) as Record<string, string>;
  for (const [name, value] of Object.entries(host)) {
    if (value !== undefined && (inherited.includes(name) || inheritedPrefixes.test(name))) env[name] = value;
  }
  return env;
}

/** Adds the container's variables to `env`. A value may use `$(NAME)` to refer to a variable already in `env`. */
export function containerVariables(
  pod: Pod,
  container: Container,
  facts: Pick<PodRuntime, 'nodeName' | 'capacity' | 'configuration'>,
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

type VariableSources = Parameters<typeof containerVariables>[2];

/** Looks up `key` without the prototype chain, because keys come from manifests and may be `constructor`. */
const ownValue = (values: Readonly<Record<string, string>> | undefined, key: string) =>
  values !== undefined && Object.hasOwn(values, key) ? values[key] : undefined;

const valuesOf = ({ configuration }: VariableSources, kind: 'ConfigMap' | 'Secret', { name = '' }: { name?: string }) =>
  configuration.get(sourceKey({ kind, name }));

/** Resolves a variable's `valueFrom`. Returns undefined if an optional ConfigMap, Secret or key is missing. */
function referredValue(
  pod: Pod,
  container: Container,
  facts: VariableSources,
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
  // Round up, as Kubernetes does. Call toPrecision first, so that 3.0000000000000004 is not rounded up to 4.
  return String(Math.ceil(Number(amount.toPrecision(12))));
}

/** Resolves a field such as `limits.cpu`. Requests default to limits, and limits default to the node's capacity. */
function resourceAmount({ resources }: Container, field: string, capacity: PodRuntime['capacity']): number {
  const [kind, name = ''] = field.split(/\.(.*)/);
  const limit = parseQuantity(resources?.limits?.[name]);
  if (kind === 'requests') return parseQuantity(resources?.requests?.[name]) ?? limit ?? 0;
  return limit ?? capacity[name] ?? 0;
}

function podField(pod: Pod, facts: VariableSources, fieldPath: string): string | undefined {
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

/**
 * Expands `$(NAME)` references, and leaves unknown names unchanged. `$$` becomes `$` everywhere, so `$$(NAME)` is an
 * escape. Source: kubernetes/third_party/forked/golang/expansion.
 */
export function expand(text: string, env: Readonly<Record<string, string>>): string {
  return text.replace(/\$\$|\$\(([^)]*)(\)?)/g, (whole, name: string | undefined, closing: string) => {
    if (name === undefined) return '$';
    const isReference = closing === ')';
    return isReference ? (ownValue(env, name) ?? whole) : whole.replaceAll('$$', '$');
  });
}
