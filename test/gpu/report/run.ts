/** Runs the items of a report in their order, each in processes that do not outlive it. */
import { spawn } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { closeSync, mkdirSync, openSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { type Outcome, type Report, root, writeReport } from './report.ts';

/** An item, as it runs on this host. */
export type Task = { name: string } & (
  | { skipped: string }
  | { kind: 'tests' | 'bench'; args: readonly string[]; env: NodeJS.ProcessEnv; timeoutSeconds: number }
);
type Runnable = Exclude<Task, { skipped: string }>;

export interface RunOptions {
  file: string;
  logDirectory: string;
  /** How many tests may overlap. A benchmark always runs alone. */
  jobs: number;
  /** Ends the run. The items that it interrupts are not recorded. */
  signal: AbortSignal;
  /** Whether the code is still that of the report. Otherwise, the item that has just ended is not recorded. */
  isCurrent?: () => boolean;
  log: (line: string) => void;
}

/** Runs the tasks that `report` lacks or has skipped, even in part, and saves it after each. */
export async function runTasks(tasks: readonly Task[], report: Report, options: RunOptions): Promise<void> {
  const { file, jobs, signal, isCurrent = () => true, log } = options;
  const record = (name: string, outcome: Outcome) => {
    report.items[name] = outcome;
    writeReport(file, report);
    const after = outcome.seconds === undefined ? '' : ` after ${outcome.seconds} s`;
    log(`${name}: ${outcome.status}${after}${outcome.reason ? `: ${outcome.reason}` : ''}`);
  };
  const running = new Set<Promise<void>>();
  for (const task of tasks) {
    if (!(report.items[task.name]?.status ?? 'skipped').endsWith('skipped')) continue;
    if ('skipped' in task) {
      if (!signal.aborted) record(task.name, { status: 'skipped', reason: task.skipped });
      continue;
    }
    const limit = task.kind === 'tests' ? jobs : 1;
    while (running.size >= limit) await Promise.race(running);
    if (signal.aborted) break;
    log(`${task.name}: running for at most ${task.timeoutSeconds} s`);
    const done = runTask(task, options).then((outcome) => {
      running.delete(done);
      if (outcome !== undefined && isCurrent())
        record(task.name, { ...outcome, ...(limit > 1 && { wasConcurrent: true }) });
    });
    running.add(done);
    if (limit === 1) await done;
  }
  await Promise.all(running);
}

async function runTask(task: Runnable, { file, logDirectory, signal }: RunOptions): Promise<Outcome | undefined> {
  const { name, args, env, timeoutSeconds } = task;
  // The same in every run, so that the next one cleans up after a run that was killed. MPS needs a short path.
  const id = createHash('sha256').update(`${file} ${name}`).digest('hex').slice(0, 12);
  const scratch = path.join(tmpdir(), `hayate-${id}`);
  const cleanUp = () => {
    killMarked(`HAYATE_TEST_ITEM=${id}`);
    rmSync(scratch, { recursive: true, force: true, maxRetries: 5 });
  };
  cleanUp();
  for (const directory of [scratch, logDirectory]) mkdirSync(directory, { recursive: true });
  const logFile = path.join(logDirectory, `${name}.log`);
  const output = openSync(logFile, 'w');
  const own = { HAYATE_TEST_ITEM: id, HAYATE_TEST_WORKER_LOG: path.join(logDirectory, `${name}.workers.log`) };
  const startedMs = performance.now();
  const timeout = AbortSignal.timeout(1000 * timeoutSeconds);
  const child = spawn(process.execPath, args, {
    cwd: root,
    env: { ...env, ...own, TMPDIR: scratch },
    stdio: ['ignore', output, output],
    // Otherwise Ctrl-C would fail the item before it ends the run.
    detached: true,
  });
  closeSync(output);
  await once(child, 'exit', { signal: AbortSignal.any([signal, timeout]) }).catch(() => {});
  cleanUp();
  const hasEnded = child.exitCode !== null || child.signalCode !== null;
  if (!hasEnded && !timeout.aborted) return undefined;
  const seconds = Math.round((performance.now() - startedMs) / 1000);
  const text = readFileSync(logFile, 'utf8').replaceAll(root, '.');
  const outcome = outcomeOf(task, hasEnded ? child.exitCode === 0 : undefined, text);
  const allocatorStalls = text.match(/ran out of memory trying to allocate/g)?.length;
  return { ...outcome, seconds, ...(allocatorStalls && { allocatorStalls }) };
}

/** Workers and MPS daemons leave their process group, but keep their environment. */
function killMarked(variable: string): void {
  for (const pid of readdirSync('/proc').filter((name) => /^\d+$/.test(name))) {
    try {
      if (readFileSync(`/proc/${pid}/environ`, 'latin1').split('\0').includes(variable))
        process.kill(Number(pid), 'SIGKILL');
    } catch {
      // It has exited, or belongs to another user.
    }
  }
}

const maxErrorLength = 500;

/** @param succeeded undefined after a timeout */
function outcomeOf({ kind, args }: Runnable, succeeded: boolean | undefined, output: string): Outcome {
  const lines = output.trim().split('\n');
  const status = succeeded === undefined ? 'timed out' : succeeded ? 'passed' : 'failed';
  const ending = lines.slice(-5).join('\n').slice(-maxErrorLength);
  if (kind === 'bench') {
    const document = lines.findLast((line) => line.startsWith('{"bench":'));
    const bench = args.slice(1, args.indexOf('--json')).join(' ');
    if (document === undefined) return { status: succeeded ? 'failed' : status, reason: ending, bench };
    return { status, bench, figures: JSON.parse(document).results };
  }
  // Mocha's json-stream reporter.
  const events = lines.filter((line) => /^\["(pass|fail)",/.test(line)).map((line) => JSON.parse(line)[1]);
  const tests = Object.fromEntries(
    events.map(({ fullTitle, err }) => [fullTitle, err?.slice(-maxErrorLength) ?? 'passed']),
  );
  const failed = events.filter(({ err }) => err !== undefined).map(({ title }) => title);
  if (!succeeded) return { status, reason: failed.length > 0 ? failed.join('; ') : ending, tests };
  const skips = lines.flatMap((line) => /^ +skipped: (.*)/.exec(line)?.[1] ?? []).join('; ');
  if (events.length === 0) return { status: 'skipped', reason: skips || 'it has no tests for this device' };
  return skips === '' ? { status, tests } : { status: 'partly skipped', reason: skips, tests };
}
