import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { isAbsolute, join } from 'node:path';
import { Worker } from 'node:worker_threads';
import type { EarlierModelRequest } from '../checkpoint/earlier-model.ts';
import { textOf } from '../errors/program-error.ts';
import { answeringQuestions } from '../io/hub/rank0.ts';
import { describeFolder } from '../models/hugging-face/folder-description.ts';
import { withLocation } from '../program/error-location.ts';
import type { DryRunMessage, DryRunReports, DryRunResult, DryRunTask } from './dry-run-thread.ts';
import type { DryRunListeners } from './local-job.ts';
import { type DryRunRequest, earlierModelRequestOf } from './prediction.ts';

export type { DryRunTask };

/** `absentModel` says why an earlier job's model, or one in S3, cannot be read here. The workers may still have it. */
export type DryRunOutcome<Task extends DryRunTask> = DryRunResult<DryRunReports[Task['kind']]> & {
  absentModel?: string | undefined;
};

/**
 * Validates or plans a job. Runs in a separate thread, because a program may
 * loop forever or call process.exit. Changes the working directory until it returns, so calls must not overlap.
 * @param env the environment of a worker
 * @throws the reason of `signal` if it aborts
 */
export async function dryRun<Task extends DryRunTask>(
  request: DryRunRequest,
  task: Task,
  env: NodeJS.ProcessEnv,
  { onRunning, onActivity }: DryRunListeners,
  signal: AbortSignal,
): Promise<DryRunOutcome<Task>> {
  signal.throwIfAborted();
  const cwd = process.cwd();
  // Like a worker, the program runs in an empty working directory.
  using directory = mkdtempDisposableSync(join(tmpdir(), 'hayate-dry-run-'));
  process.chdir(directory.path);
  const models = new LocalModels(request);
  const options = { workerData: { request, task }, env, stdout: true, execArgv: ['--no-warnings'] };
  const thread = answeringQuestions(models, () => new Worker(new URL('./dry-run-thread.ts', import.meta.url), options));
  // Keeps the program's output out of --json output.
  thread.stdout.pipe(process.stderr);
  try {
    return await new Promise<DryRunOutcome<Task>>((resolve, reject) => {
      const fail = (reason: string) => resolve({ ok: false, problem: `the program ${reason}` });
      signal.addEventListener('abort', () => reject(signal.reason), { once: true });
      thread.on('message', (message: DryRunMessage<DryRunReports[Task['kind']]>) => {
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

  constructor(request: DryRunRequest) {
    this.#request = earlierModelRequestOf(request);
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
