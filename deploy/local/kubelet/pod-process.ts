import { lstatSync, mkdirSync, readFileSync, renameSync, rmSync, symlinkSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';
import { type HostPorts } from '@hayate/crds/host-ports.ts';
import type { Container } from '@hayate/operator/kube/core.ts';
import { controllerOf } from '@hayate/operator/kube/object.ts';
import { expand, podEnvironment } from './inputs/environment.ts';
import type { PodInputs } from './inputs/pod-inputs.ts';
import { writeProgram } from './inputs/program-files.ts';
import { diskProblem, LogWriter } from './logs/logs.ts';
import { lastLines } from './logs/read-log.ts';
import { type Pod, podKey } from './pod.ts';
import { type Ended, type RunningChild, startProcess } from './process.ts';

/** Paths of everything that a kubelet writes. */
export interface RunDirectory {
  hostsFile: string;
  logs: string;
  pods: string;
  pids: string;
  /** Working directories; see {@link workDirectory}. */
  work: string;
  /** Directory that all jobs share, like a volume in a cluster. Relative checkpoint directories are in it. */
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

/** What differs between kubelets but not between pods. */
export interface PodHost {
  directory: RunDirectory;
  nodeName: string;
  /** GPUs that pods may have, by their names for CUDA_VISIBLE_DEVICES. */
  gpus: readonly string[];
  /** What pods may use, by resource: `cpu` in cores, `memory` in bytes. */
  capacity: Readonly<Record<string, number>>;
  /** Run for a container without a command: file, then arguments. */
  defaultCommand: readonly [string, ...string[]];
  environment: NodeJS.ProcessEnv;
  nodePath: string;
  /** Milliseconds since 1970, for times that are stored. */
  now: () => number;
  /** Milliseconds by a clock that nobody can set, for delays. */
  steadyMs: () => number;
  onProblem: (sentence: string) => void;
}

/** Longest termination message a kubelet keeps, in bytes. */
const messageBytes = 4096;
/** Of the log's end, when it stands in for a missing message. */
const fallbackLines = 80;
const fallbackCharacters = 2048;

export function logPath(directory: RunDirectory, pod: Pod): string {
  return join(directory.logs, `${pod.metadata.namespace}_${pod.metadata.name}_${pod.metadata.uid}.log`);
}

/**
 * The working directory of a job, the same for all its attempts. Its name is the job's uid, so that a later job of the same name gets
 * another one.
 */
export function workDirectory(directory: RunDirectory, ownerUid: string): string {
  return join(directory.work, '.uid', ownerUid);
}

/** Names that are safe as part of a path. The API server checks the names of objects, but not those in owner references. */
const pathSegment = /^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$/i;

/**
 * Creates a pod's working directory: that of its job, or one of its own if no job controls it. For people, the link
 * `<work>/<namespace>/<job>` leads to the directory of the newest job with this name.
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

/** Atomically makes `path` a link to `target`. A folder in its place is renamed to `<path>.1`, `.2`, … */
function link(path: string, target: string): void {
  mkdirSync(dirname(path), { recursive: true });
  if (lstatSync(path, { throwIfNoEntry: false })?.isDirectory() === true) {
    let number = 1;
    while (lstatSync(`${path}.${number}`, { throwIfNoEntry: false }) !== undefined) number += 1;
    renameSync(path, `${path}.${number}`);
  }
  const made = `${path}.new`;
  rmSync(made, { recursive: true, force: true });
  symlinkSync(relative(dirname(path), target), made);
  renameSync(made, path);
}

/** Starts the first container of a pod. If that fails, returns an ended process whose `problem` says what to do. */
export async function startPod(
  pod: Pod,
  hostPorts: HostPorts,
  gpus: readonly string[],
  { configuration, program }: PodInputs,
  host: PodHost,
): Promise<RunningChild | Ended> {
  const container = pod.spec.containers[0];
  if (container === undefined) return startError('the pod has no container');
  const programFolder = join(host.directory.pods, pod.metadata.uid, 'program');
  const facts = {
    hostPorts,
    nodeName: host.nodeName,
    hostsFile: host.directory.hostsFile,
    terminationLog: terminationLog(host.directory, pod),
    volume: host.directory.volume,
    ...(program === undefined ? {} : { program: programFolder }),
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
  } catch (error) {
    return unwritable(host.directory.work, error);
  }
  const [file, args] = commandOf(container, env, host.defaultCommand);
  const log = new LogWriter(logPath(host.directory, pod), host.now, (sentence) => {
    host.onProblem(`log of pod ${podKey(pod)}: ${sentence}`);
  });
  return startProcess({ file, args, cwd, env }, log);
}

/** Images are ignored: a container without a command runs `defaultCommand` with the container's args. */
function commandOf(
  container: Container,
  env: Record<string, string>,
  defaultCommand: readonly [string, ...string[]],
): [string, string[]] {
  const [file, ...rest] = container.command?.length ? container.command : defaultCommand;
  return [expand(file ?? '', env), [...rest, ...(container.args ?? [])].map((argument) => expand(argument, env))];
}

/** The end of a pod that could not be started. `problem` says what to do. */
function startError(problem: string): Ended {
  return { exitCode: 128, reason: 'StartError', problem };
}

/** The end of a pod that could not be started because a file could not be written. Throws any other error again. */
export function unwritable(path: string, error: unknown): Ended {
  const cause = error as NodeJS.ErrnoException;
  if (cause.code === undefined) throw error;
  return startError(diskProblem(cause.path ?? path, cause));
}

function terminationLog(directory: RunDirectory, pod: Pod): string {
  return join(directory.pods, pod.metadata.uid, 'termination-log');
}

/** Termination message of a process: its termination log, or the end of its output if its container asks for that. */
export function terminationMessage(directory: RunDirectory, pod: Pod, ended: Ended): string {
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

/** Removes what only a living pod needs; its log stays. */
export function removePodDirectory(directory: RunDirectory, pod: Pod): void {
  rmSync(join(directory.pods, pod.metadata.uid), { recursive: true, force: true });
}
