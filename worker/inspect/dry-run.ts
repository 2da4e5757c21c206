import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { isAbsolute, join } from 'node:path';
import { Worker } from 'node:worker_threads';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import type { EarlierModelRequest } from '../checkpoint/earlier-model.ts';
import { answeringQuestions } from '../hub/rank0.ts';
import { describeFolder } from '../hugging-face/model-source.ts';
import { withLocation } from '../program/error-location.ts';
import { textOf } from '../program/program-error.ts';
import { resolveLocation } from '../storage/location.ts';
import type { DryRunMessage, DryRunResult } from './dry-run-thread.ts';
import type { DryRunRequest, OnActivity, OnRunning } from './predict.ts';

/** `absentModel` says why an earlier job's model, or one in S3, cannot be read here. The workers may still have it. */
export type DryRunOutcome = DryRunResult & { absentModel?: string | undefined };

/**
 * Loads a job's program, builds its model and predicts its memory. Runs in a separate thread, because a program may
 * loop forever or call process.exit. Changes the working directory until it returns, so calls must not overlap.
 * @param env the environment of a worker
 * @throws the reason of `signal` if it aborts
 */
export async function dryRun(
  request: DryRunRequest,
  env: NodeJS.ProcessEnv,
  { onRunning, onActivity }: { onRunning: OnRunning; onActivity: OnActivity },
  signal: AbortSignal,
): Promise<DryRunOutcome> {
  signal.throwIfAborted();
  const cwd = process.cwd();
  // Like a worker, the program runs in an empty working directory.
  using directory = mkdtempDisposableSync(join(tmpdir(), 'hayate-dry-run-'));
  process.chdir(directory.path);
  const models = new LocalModels(request);
  const options = { workerData: request, env, stdout: true, execArgv: ['--no-warnings'] };
  const thread = answeringQuestions(models, () => new Worker(new URL('./dry-run-thread.ts', import.meta.url), options));
  // Keeps the program's output out of --json output.
  thread.stdout.pipe(process.stderr);
  try {
    return await new Promise<DryRunOutcome>((resolve, reject) => {
      const fail = (reason: string) => resolve({ ok: false, problem: `the program ${reason}` });
      signal.addEventListener('abort', () => reject(signal.reason), { once: true });
      thread.on('message', (message: DryRunMessage) => {
        if ('result' in message) resolve({ ...message.result, absentModel: models.absent });
        else if ('activity' in message) onActivity(message.activity);
        else onRunning(message.running);
      });
      thread.once('error', (error) => fail(withLocation(`throws outside of its functions: ${textOf(error)}`, error)));
      thread.once('exit', (code) => fail(describeExit(code)));
    });
  } finally {
    await thread.terminate();
    process.chdir(cwd);
  }
}

/** Takes the part of rank 0, with the jobs that have run on this machine. */
class LocalModels {
  absent: string | undefined;
  readonly #request: EarlierModelRequest;

  constructor({ job: { name, namespace, spec }, volume }: DryRunRequest) {
    const directory = resolveLocation(volume, spec.checkpoint.directory);
    this.#request = { directory, job: { name, namespace, uid: 'dry-run' }, exportsModel: !onlyEvaluates(spec) };
  }

  async describeFolder(name: string): Promise<string> {
    const folder = await describeFolder(name, this.#request);
    if ('problem' in folder && folder.kind !== 'invalid' && !isAbsolute(name))
      this.absent = `${name}: ${folder.problem}`;
    return JSON.stringify(folder);
  }
}

/** Node's exit code for a top-level await that never settles. */
const unsettledAwait = 13;

function describeExit(code: number): string {
  if (code === unsettledAwait) return 'waits for a promise that never settles';
  return `exited its process (exit code ${code}); it must not call process.exit`;
}
