import { accessSync, constants, fstatSync } from 'node:fs';
import { credentialsMount } from '@hayate/crds/credentials.ts';
import { type HostPorts, hostPortsVariable } from '@hayate/crds/host-ports.ts';
import { loopbackAddress, wildcardAddress } from '@hayate/crds/ip-families.ts';
import { configVariable, metricsPortVariable, ncclIpVariable, telemetryPort } from '@hayate/crds/worker-config.ts';
import type { Address } from '../communication/transport/connector.ts';
import { defaultCacheDirectory } from '../compile/executable-cache.ts';

/** Environment variable with the local rank in a multi-process worker. */
export const processVariable = 'HAYATE_PROCESS';

/** Everything that a worker reads from its environment. */
export interface Environment {
  /** Text of the configuration document. */
  config: string | undefined;
  /** Zero-based local rank in a multi-process worker. Undefined in the launcher and in single-process workers. */
  process: number | undefined;
  /** The address that servers bind to. */
  podIp: string;
  /** The address of NCCL's default interface. On Kubernetes, `podIp` is a wildcard that does not identify one. */
  ncclIp: string | undefined;
  /** Port mapping of a local cluster, whose pods share one IP address. Undefined on Kubernetes. */
  hostPorts: HostPorts | undefined;
  metricsPort: number;
  /** File that resolves pod names in a local cluster. Undefined if DNS is used. */
  hostsFile: string | undefined;
  /** Base of a relative checkpoint.directory: the mounted volume on Kubernetes, or a shared directory locally. */
  volume: string | undefined;
  /** The user's compilation cache on a local cluster. Undefined on Kubernetes. */
  localCompilationCache: string | undefined;
  terminationLog: string | undefined;
  /** Mount path of the job's Secret, and the expected digest of its certificate. */
  credentialsDirectory: string | undefined;
  certificateSha256: string | undefined;
  /** HAYATE_ENGINE. See choose-engine.ts. */
  engine: string | undefined;
  /** HAYATE_DEVICE: cpu or gpu, for jobs that do not request a GPU. */
  device: string | undefined;
  /** NCCL variables, e.g. 'NCCL_DEBUG=INFO'. */
  nccl: readonly string[];
  /** Whether the parent process holds stdin open, so that EOF signals its death. */
  parentOnStdin: boolean;
}

const defaultTerminationLog = '/dev/termination-log';

export function readEnvironment(env: Readonly<Record<string, string | undefined>>): Environment {
  const podIp = env['HAYATE_POD_IP'];
  const process = env[processVariable];
  const hostPorts = env[hostPortsVariable];
  return {
    config: env[configVariable],
    process: process === undefined ? undefined : Number(process),
    podIp: podIp ?? wildcardAddress(),
    ncclIp: env[ncclIpVariable] ?? podIp,
    hostPorts: hostPorts === undefined ? undefined : (JSON.parse(hostPorts) as HostPorts),
    metricsPort: Number(env[metricsPortVariable] ?? telemetryPort),
    hostsFile: env['HAYATE_HOSTS_FILE'],
    volume: env['HAYATE_VOLUME'],
    localCompilationCache: env['HAYATE_HOSTS_FILE'] === undefined ? undefined : defaultCacheDirectory(env),
    terminationLog:
      env['HAYATE_TERMINATION_LOG'] ?? (writable(defaultTerminationLog) ? defaultTerminationLog : undefined),
    credentialsDirectory: env[credentialsMount.variable],
    certificateSha256: env[credentialsMount.digestVariable],
    engine: env['HAYATE_ENGINE'],
    device: env['HAYATE_DEVICE'],
    nccl: Object.entries(env).flatMap(([name, value]) => (name.startsWith('NCCL_') ? `${name}=${value}` : [])),
    parentOnStdin: (podIp !== undefined || process !== undefined) && isPipe(0),
  };
}

/** Address to listen on for `containerPort`. In a local cluster, an unmapped port becomes 0: any free port. */
export function listenAddress({ podIp, hostPorts }: Environment, containerPort: number): Address {
  return { host: podIp, port: hostPorts === undefined ? containerPort : (hostPorts[containerPort] ?? 0) };
}

/**
 * Address for /metrics, /status and the probes. In a multi-process worker, each rank binds a free loopback port and
 * reports it to the launcher, its only client.
 */
export function telemetryAddress(environment: Environment): Address {
  return environment.process === undefined
    ? listenAddress(environment, environment.metricsPort)
    : { host: loopbackAddress(), port: 0 };
}

/** True for pipes and sockets. False for files, terminals and /dev/null. */
function isPipe(descriptor: number): boolean {
  try {
    const stat = fstatSync(descriptor);
    return stat.isFIFO() || stat.isSocket();
  } catch {
    return false;
  }
}

function writable(file: string): boolean {
  try {
    accessSync(file, constants.W_OK);
    return true;
  } catch {
    return false;
  }
}
