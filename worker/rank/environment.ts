import { accessSync, constants, fstatSync } from 'node:fs';
import { type HostPorts, hostPortsVariable } from '@hayate/crds/host-ports.ts';
import { configVariable, telemetryPort } from '@hayate/crds/worker-config.ts';
import type { Address } from '../membership/hosts.ts';

/** Environment variable with the number of a process, in a worker with several ranks. */
export const processVariable = 'HAYATE_PROCESS';

/** Everything that a worker reads from its environment. */
export interface Environment {
  /** Text of the configuration document. */
  config: string | undefined;
  /**
   * Number of this process, from 0, in a worker with several ranks. Undefined in the process that starts them, and in
   * a worker with one rank.
   */
  process: number | undefined;
  /** Address of this pod: servers listen there. */
  podIp: string;
  /** Port mapping of a local cluster, whose pods share one IP address. Undefined on Kubernetes. */
  hostPorts: HostPorts | undefined;
  /** Names of pods on one machine; undefined where DNS knows them. */
  hostsFile: string | undefined;
  /** Where a relative checkpoint.directory counts from: the mounted volume in a cluster, a directory that all jobs share on one machine. */
  volume: string | undefined;
  terminationLog: string | undefined;
  /** HAYATE_ENGINE: which engine computes; see choose-engine.ts. */
  engine: string | undefined;
  /** HAYATE_DEVICE: cpu or gpu, for jobs that ask for no GPU. */
  device: string | undefined;
  /** Variables for NCCL, as 'NCCL_DEBUG=INFO'. */
  nccl: readonly string[];
  /** Standard input is held open by the process that started this worker. When it closes, that process is gone. */
  parentOnStdin: boolean;
}

const defaultTerminationLog = '/dev/termination-log';
const everyAddress = '0.0.0.0';

export function readEnvironment(env: Readonly<Record<string, string | undefined>>): Environment {
  const podIp = env['HAYATE_POD_IP'];
  const process = env[processVariable];
  const hostPorts = env[hostPortsVariable];
  return {
    config: env[configVariable],
    process: process === undefined ? undefined : Number(process),
    podIp: podIp ?? everyAddress,
    hostPorts: hostPorts === undefined ? undefined : (JSON.parse(hostPorts) as HostPorts),
    hostsFile: env['HAYATE_HOSTS_FILE'],
    volume: env['HAYATE_VOLUME'],
    terminationLog:
      env['HAYATE_TERMINATION_LOG'] ?? (writable(defaultTerminationLog) ? defaultTerminationLog : undefined),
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
 * Address at which a process serves /metrics, /status and the probes. In a worker with several ranks, each rank takes a
 * free loopback port and reports it to the worker's first process, its only client.
 */
export function telemetryAddress(environment: Environment): Address {
  return environment.process === undefined ? listenAddress(environment, telemetryPort) : { host: '127.0.0.1', port: 0 };
}

/** Whether another process holds the other end. That is not so for a file, a terminal or /dev/null. */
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
