import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Worker } from 'node:worker_threads';
import { programMount } from '@hayate/crds/program.ts';
import { decodeData, sourceKey, type Configuration as Values } from '@hayate/local/kubelet/inputs/configuration.ts';
import { containerVariables, inheritedVariables } from '@hayate/local/kubelet/inputs/environment.ts';
import { filesOf, writeProgram } from '@hayate/local/kubelet/inputs/program-files.ts';
import type { Pod } from '@hayate/local/kubelet/pod.ts';
import { withPlace } from '@hayate/worker/program/place.ts';
import { textOf } from '@hayate/worker/program/program-error.ts';
import type { Configuration, Manifest } from '../manifest.ts';
import { CommandProblem } from '../problem.ts';
import type { PredictOptions } from './predict.ts';
import type { TrialAnswer, TrialMessage, TrialRequest } from './trial-thread.ts';

/** After so long a part of a program that has not returned is named. */
const tellAfterMs = 4000;

/**
 * Builds a job's model as a worker does, with the environment variables of its pod. A thread of its own does so, because a
 * program may loop for ever or call process.exit. Rejects with the reason of `signal` when that aborts.
 */
export async function tryProgram(
  job: Manifest,
  configuration: readonly Configuration[],
  options: PredictOptions,
  signal: AbortSignal,
): Promise<TrialAnswer> {
  const cwd = process.cwd();
  const workerData: TrialRequest = { job, options, cwd };
  const program = unpackProgram(job, configuration);
  const { CUDA_VISIBLE_DEVICES: gpus } = process.env;
  const env = {
    ...inheritedVariables(process.env),
    ...(gpus !== undefined && { CUDA_VISIBLE_DEVICES: gpus }),
    ...variablesOf(job, configuration),
    ...program.variables,
  };
  // As a worker, the program runs in a folder of its own, where relative paths find nothing.
  const folder = mkdtempSync(join(tmpdir(), 'hayate-trial-'));
  process.chdir(folder);
  // What the program prints goes to standard error, so that --json output stays valid.
  const thread = new Worker(new URL('./trial-thread.ts', import.meta.url), {
    workerData,
    env,
    stdout: true,
    execArgv: ['--no-warnings'],
  });
  thread.stdout.pipe(process.stderr);
  const problem = (what: string): TrialAnswer => ({
    ok: false,
    problem: `${job.file}: the program of ${job.name} ${what}`,
  });
  let waiting: NodeJS.Timeout | undefined;
  const waitFor = (part: string | undefined) => {
    clearTimeout(waiting);
    const sentence = `${job.file}: ${job.name}: ${part} of the program has not returned for ${tellAfterMs / 1000} s; Ctrl-C stops waiting\n`;
    waiting = part === undefined ? undefined : setTimeout(() => process.stderr.write(sentence), tellAfterMs);
  };
  try {
    return await new Promise<TrialAnswer>((resolve, reject) => {
      signal.addEventListener('abort', () => reject(signal.reason), { once: true });
      thread.on('message', (message: TrialMessage) =>
        'answer' in message ? resolve(message.answer) : waitFor(message.running),
      );
      thread.once('error', (error) =>
        resolve(problem(withPlace(`throws outside of its functions: ${textOf(error)}`, error))),
      );
      thread.once('exit', (code) => resolve(problem(endOf(code))));
    });
  } finally {
    await thread.terminate();
    waitFor(undefined);
    process.chdir(cwd);
    rmSync(folder, { recursive: true, force: true });
    program.remove();
  }
}

/** Writes a program that is in one of the manifests' ConfigMaps to a temporary folder, as a kubelet does for a pod. */
function unpackProgram(job: Manifest, configuration: readonly Configuration[]) {
  const { configMap } = job.object.spec.training.program;
  const values = configMap && valuesOf(configuration).get(sourceKey({ kind: 'ConfigMap', name: configMap.name }));
  if (configMap === undefined || values === undefined) return { variables: {}, remove() {} };
  const found = filesOf(configMap, values);
  if (!found.ok) throw new CommandProblem('BadInput', `${job.file}: ${job.name}: ${found.message}`);
  const folder = mkdtempSync(join(tmpdir(), 'hayate-program-'));
  writeProgram(folder, found.files);
  return {
    variables: { [programMount.variable]: folder },
    remove: () => rmSync(folder, { recursive: true, force: true }),
  };
}

/** Node's exit code for a top-level await that never settles. */
const unsettledAwait = 13;

function endOf(code: number): string {
  if (code === unsettledAwait) return 'waits for a promise that never settles';
  return `ends its process (exit code ${code}); it must not call process.exit`;
}

function variablesOf(job: Manifest, configuration: readonly Configuration[]): Record<string, string> {
  const { template } = job.object.spec.workers;
  const containers = (template?.spec?.containers ?? []) as Pod['spec']['containers'];
  const [container] = containers;
  if (container === undefined) return {};
  const metadata = { ...template?.metadata, name: `${job.name}-w0-a1`, namespace: job.namespace, uid: '' };
  const facts = { ip: '127.0.0.1', nodeName: 'local', capacity: {}, configuration: valuesOf(configuration) };
  return containerVariables({ metadata, spec: { containers } } as Pod, container, facts, {});
}

function valuesOf(configuration: readonly Configuration[]): Values {
  return new Map(
    configuration.map(({ kind, metadata, data, stringData }) => [
      sourceKey({ kind, name: metadata.name }),
      { ...decodeData(kind, data), ...stringData },
    ]),
  );
}
