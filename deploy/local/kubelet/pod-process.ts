import { mkdirSync, readFileSync, renameSync, rmSync, symlinkSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { type HostPorts } from '@hayate/crds/host-ports.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import { controllerOf } from '@hayate/operator/kube/object.ts';
import { expand, podEnvironment } from './inputs/environment.ts';
import { type PodInputs, writeCredentials, writeProgram } from './inputs/pod-inputs.ts';
import { diskProblem, LogWriter } from './logs/logs.ts';
import { lastLines } from './logs/read-log.ts';
import { type Pod, podKey } from './pod.ts';
import { type ExitStatus, type RunningChild, startProcess } from './process.ts';

export interface RunDirectory {
  hostsFile: string;
  logs: string;
  pods: string;
  pids: string;
  work: string;
  /** Directory that all jobs share, like a volume in a cluster. A relative checkpoint.directory resolves against it. */
  volume: string;
}

export function runDirectory(root: string): RunDirectory {
  return {
    hostsFile: join(root, 'hosts.json'),
    logs: join(root, 'logs'),
    pods: join(root, 'pods'),
    pids: join(root, 'pids'),
    work: join(root, 'work'),
    volume: join(root, 'volume'),
  };
}

export interface PodHost {
  directory: RunDirectory;
  nodeName: string;
  /** Allocatable GPUs, as CUDA_VISIBLE_DEVICES ids. */
  gpus: readonly string[];
  /** Node capacity: `cpu` in cores, `memory` in bytes. */
  capacity: Readonly<Record<string, number>>;
  /** The executable and arguments for a container without a command. */
  defaultCommand: readonly [string, ...string[]];
  environment: NodeJS.ProcessEnv;
  nodePath: string;
  /** Unix time in milliseconds, for timestamps. */
  now: () => number;
  steadyMs: () => number;
  onProblem: (message: string) => void;
}

/** Kubernetes' size limit for termination messages. */
const messageBytes = 4096;
/** Limits on the log tail for FallbackToLogsOnError. */
const fallbackLines = 80;
const fallbackCharacters = 2048;

export function logPath(directory: RunDirectory, pod: Pod): string {
  return join(directory.logs, `${pod.metadata.namespace}_${pod.metadata.name}_${pod.metadata.uid}.log`);
}

/** Returns a job's working directory. Its name is the job's UID, so files survive a restart but not a re-creation. */
export function workDirectory(directory: RunDirectory, ownerUid: string): string {
  return join(directory.work, '.uid', ownerUid);
}

/** Matches safe path segments. Paths contain the name and UID of a pod's owner, which the API server does not check. */
const pathSegment = /^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/i;

/**
 * Creates the working directory of the pod's job. A pod without a controller gets its own directory. For convenience,
 * the symlink `<work>/<namespace>/<job>` points to the directory of the newest job with that name.
 */
function makeWorkDirectory(directory: RunDirectory, pod: Pod): string {
  const controller = controllerOf(pod);
  const job = controller !== undefined && pathSegment.test(controller.uid) ? controller : undefined;
  const path = workDirectory(directory, job?.uid ?? pod.metadata.uid);
  mkdirSync(path, { recursive: true });
  if (job !== undefined && pathSegment.test(job.name)) {
    link(join(directory.work, pod.metadata.namespace, job.name), path);
  }
  return path;
}

/** Atomically replaces `path` with a symlink. */
function link(path: string, target: string): void {
  mkdirSync(dirname(path), { recursive: true });
  const made = `${path}.new`;
  rmSync(made, { recursive: true, force: true });
  symlinkSync(relative(dirname(path), target), made);
  renameSync(made, path);
}

/** Starts the pod's first container. On failure, returns a StartError exit status. */
export async function startPod(
  pod: Pod,
  hostPorts: HostPorts,
  gpus: readonly string[],
  { configuration, program, credentials }: PodInputs,
  host: PodHost,
): Promise<RunningChild | ExitStatus> {
  const container = pod.spec.containers[0];
  if (container === undefined) return startError('the pod has no container');
  const programFolder = join(host.directory.pods, pod.metadata.uid, 'program');
  const credentialsFolder = join(host.directory.pods, pod.metadata.uid, 'credentials');
  const facts = {
    hostPorts,
    nodeName: host.nodeName,
    hostsFile: host.directory.hostsFile,
    terminationLog: terminationLog(host.directory, pod),
    volume: host.directory.volume,
    ...(program === undefined ? {} : { program: programFolder }),
    ...(credentials === undefined ? {} : { credentials: credentialsFolder }),
    gpus,
    capacity: host.capacity,
    configuration,
  };
  const env = podEnvironment(pod, container, facts, host.environment, host.nodePath);
  let cwd: string;
  try {
    cwd = makeWorkDirectory(host.directory, pod);
    for (const path of [host.directory.logs, join(host.directory.pods, pod.metadata.uid)]) {
      mkdirSync(path, { recursive: true });
    }
    if (program !== undefined) writeProgram(programFolder, program);
    if (credentials !== undefined) writeCredentials(credentialsFolder, credentials);
  } catch (error) {
    return unwritable(host.directory.work, error);
  }
  const [file, args] = commandOf(container, env, host.defaultCommand);
  const log = new LogWriter(logPath(host.directory, pod), host.now, (message) => {
    host.onProblem(`log of pod ${podKey(pod)}: ${message}`);
  });
  return startProcess({ file, args, cwd, env }, log);
}

/** Returns the container's command line. The image is ignored, and `defaultCommand` stands in for its entrypoint. */
function commandOf(
  container: Container,
  env: Record<string, string>,
  defaultCommand: readonly [string, ...string[]],
): [string, string[]] {
  const [file, ...rest] = container.command?.length ? container.command : defaultCommand;
  return [expand(file ?? '', env), [...rest, ...(container.args ?? [])].map((argument) => expand(argument, env))];
}

function startError(problem: string): ExitStatus {
  return { exitCode: 128, reason: 'StartError', problem };
}

/** Converts a file system error into a StartError exit status. Rethrows other errors. */
export function unwritable(path: string, error: unknown): ExitStatus {
  const cause = error as NodeJS.ErrnoException;
  if (cause.code === undefined) throw error;
  return startError(diskProblem(cause.path ?? path, cause));
}

function terminationLog(directory: RunDirectory, pod: Pod): string {
  return join(directory.pods, pod.metadata.uid, 'termination-log');
}

/** Reads the termination log, falling back to the log tail if terminationMessagePolicy says so. */
export function terminationMessage(directory: RunDirectory, pod: Pod, ended: ExitStatus): string {
  if (ended.problem !== '') return ended.problem;
  const message = contentOf(terminationLog(directory, pod)).subarray(0, messageBytes).toString('utf8');
  const fallback = pod.spec.containers[0]?.terminationMessagePolicy === 'FallbackToLogsOnError';
  if (message !== '' || ended.exitCode === 0 || !fallback) return message;
  const lines = lastLines(logPath(directory, pod), fallbackLines, fallbackCharacters);
  return lines.join('\n').slice(-fallbackCharacters).trim();
}

function contentOf(path: string): Buffer {
  try {
    return readFileSync(path);
  } catch {
    return Buffer.alloc(0);
  }
}

/** Removes the pod's runtime files but keeps its log. */
export function removePodDirectory(directory: RunDirectory, pod: Pod): void {
  rmSync(join(directory.pods, pod.metadata.uid), { recursive: true, force: true });
}
