import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { programMount } from '@hayate/crds/program.ts';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { decodeData, sourceKey, type Configuration as Values } from '@hayate/local/kubelet/inputs/configuration.ts';
import { containerVariables, inheritedVariables } from '@hayate/local/kubelet/inputs/environment.ts';
import { filesOf, writeProgram } from '@hayate/local/kubelet/inputs/pod-inputs.ts';
import type { Pod } from '@hayate/local/kubelet/pod.ts';
import { type DryRunOutcome, type DryRunTask, dryRun } from '@hayate/worker/inspect/dry-run.ts';
import type { Prediction } from '@hayate/worker/inspect/prediction.ts';
import { defaultDirectory } from './command.ts';
import { CommandError } from './command-error.ts';
import type { Configuration, Manifest } from './manifest.ts';
import { plainScreen, terminalScreen } from './progress/screen.ts';

/** The CLI prints a warning if a function of the user's program runs longer than this. */
const warnAfterMs = 4000;

/**
 * Dry-runs a job with the environment variables and program files that the job's pod would have.
 * @param printPlan may print the job's own plan while the search for advice goes on
 */
export async function dryRunJob<Task extends DryRunTask>(
  job: Manifest,
  configuration: readonly Configuration[],
  task: Task,
  signal: AbortSignal,
  printPlan?: (own: Prediction) => void,
): Promise<DryRunOutcome<Task>> {
  const cwd = process.cwd();
  const request = {
    job: { name: job.name, namespace: job.namespace, spec: trainingJobSpec.parse(job.object.spec) },
    cwd,
    volume: join(cwd, defaultDirectory, 'volume'),
  };
  const program = unpackProgram(job, configuration);
  const { CUDA_VISIBLE_DEVICES: gpus } = process.env;
  const env = {
    ...inheritedVariables(process.env),
    ...(gpus !== undefined && { CUDA_VISIBLE_DEVICES: gpus }),
    ...variablesOf(job, configuration),
    ...program.variables,
  };
  using progress = showProgress(job.name, task.kind === 'validate' ? /^tokenizing/ : /^(?!loading)/);
  let waiting: NodeJS.Timeout | undefined;
  // Advice builds the model again for each alternative, and one notice is enough for all of them.
  // The model of a built-in program gets no notice, because it is slow only if it is large.
  const warnedParts = new Set(request.job.spec.training.program.builtin === undefined ? [] : ['model']);
  const warnOf = (part: string) => {
    warnedParts.add(part);
    const problem = `${part} of the program has not returned for ${warnAfterMs / 1000} s`;
    progress.print([`${job.file}: ${job.name}: ${problem}; Ctrl-C stops waiting`]);
  };
  const onRunning = (part: string | undefined) => {
    clearTimeout(waiting);
    waiting = part === undefined || warnedParts.has(part) ? undefined : setTimeout(warnOf, warnAfterMs, part);
  };
  const onPlanned = (own: Prediction) => {
    progress.clear();
    printPlan?.(own);
  };
  try {
    const result = await dryRun(request, task, env, { onRunning, onActivity: progress.onActivity, onPlanned }, signal);
    return result.ok ? result : { ...result, problem: `${job.file}: ${job.name}: ${result.problem}` };
  } finally {
    clearTimeout(waiting);
    program.remove();
  }
}

/** Dry-runs an elastic job as if it had shrunk to `replicas` workers. Errors omit the file and job name. */
export async function dryRunAtSize<Task extends DryRunTask>(
  replicas: number,
  ...[job, ...rest]: Parameters<typeof dryRunJob<Task>>
): Promise<DryRunOutcome<Task>> {
  const spec = { ...job.object.spec, workers: { ...job.object.spec.workers, replicas } };
  return await dryRunVariant({ ...job, object: { ...job.object, spec } }, ...rest);
}

/** Like {@link dryRunJob}, but errors omit the file and job name. */
export async function dryRunVariant<Task extends DryRunTask>(
  ...[job, ...rest]: Parameters<typeof dryRunJob<Task>>
): Promise<DryRunOutcome<Task>> {
  const result = await dryRunJob(job, ...rest);
  return result.ok ? result : { ...result, problem: result.problem.replace(`${job.file}: ${job.name}: `, '') };
}

/**
 * Shows what the dry run is doing. On a terminal, the progress line appears after 2 s and is redrawn every second. If
 * stderr is not a terminal, a line is printed every 10 s.
 * @param logged matches the activities to print when stderr is not a terminal
 */
function showProgress(name: string, logged: RegExp) {
  const stream = process.stderr;
  const write = (text: string) => void stream.write(text);
  const screen = stream.isTTY ? terminalScreen(write) : plainScreen(write, Date.now, 0);
  const startedMs = Date.now();
  let activity = 'loading the program';
  const draw = () => {
    const seconds = Math.round((Date.now() - startedMs) / 1000);
    const line = `${name}: ${activity}, ${seconds} s`;
    if (seconds >= 2) screen.redraw([line.slice(0, (stream.columns || 80) - 1)], logged.test(activity) ? [line] : []);
  };
  const timer = setInterval(draw, stream.isTTY ? 1000 : 10_000);
  return {
    print: (lines: readonly string[]) => screen.print(lines),
    clear: () => screen.finish(),
    onActivity: (text: string) => void (activity = text),
    [Symbol.dispose]() {
      clearInterval(timer);
      screen.finish();
    },
  };
}

/** If the job's program is in a ConfigMap of the manifests, writes the program's files to a temporary directory. */
function unpackProgram(job: Manifest, configuration: readonly Configuration[]) {
  const { configMap } = job.object.spec.training.program;
  const values = configMap && valuesOf(configuration).get(sourceKey({ kind: 'ConfigMap', name: configMap.name }));
  if (configMap === undefined || values === undefined) return { variables: {}, remove() {} };
  const found = filesOf(configMap, values);
  if (!found.ok) throw new CommandError('BadInput', `${job.file}: ${job.name}: ${found.message}`);
  const directory = mkdtempSync(join(tmpdir(), 'hayate-program-'));
  writeProgram(directory, found.files);
  return {
    variables: { [programMount.variable]: directory },
    remove: () => rmSync(directory, { recursive: true, force: true }),
  };
}

function variablesOf(job: Manifest, configuration: readonly Configuration[]): Record<string, string> {
  const { template } = job.object.spec.workers;
  const containers = (template?.spec?.containers ?? []) as Pod['spec']['containers'];
  const [container] = containers;
  if (container === undefined) return {};
  const metadata = { ...template?.metadata, name: `${job.name}-w0-a1`, namespace: job.namespace, uid: '' };
  const facts = { nodeName: 'local', capacity: {}, configuration: valuesOf(configuration) };
  const variables = containerVariables({ metadata, spec: { containers } } as Pod, container, facts, {});
  return Object.fromEntries(Object.entries(variables).filter(([name, value]) => !isOnlyInCluster(name, value)));
}

/** Whether a variable works only in the cluster: a proxy, or a CA file that this machine does not have. */
function isOnlyInCluster(name: string, value: string): boolean {
  return /^(https?|no)_proxy$/i.test(name) || (/_CA_BUNDLE$|^SSL_CERT_FILE$/.test(name) && !existsSync(value));
}

function valuesOf(configuration: readonly Configuration[]): Values {
  return new Map(
    configuration.map(({ kind, metadata, data, stringData }) => [
      sourceKey({ kind, name: metadata.name }),
      { ...decodeData(kind, data), ...stringData },
    ]),
  );
}
