import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { stringify } from 'yaml';
import { scriptedWorker } from './testing/scripted-worker.ts';

const hayate = fileURLToPath(new URL('./hayate.js', import.meta.url));
const checkout = fileURLToPath(new URL('../..', import.meta.url));
/** Fakes an old Node version, so that hayate.js spawns another Node. */
const oldNode = `data:text/javascript,Object.defineProperty(process,'versions',{value:{node:'20.19.0'}})`;

/** The command polls for its launcher twice per second. */
const detectionTimeoutMs = 2000;

describe('a command whose launcher exits @e2e', () => {
  let directory: string;
  let job: string;
  let started: ChildProcess | undefined;

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'hayate-launcher-'));
    job = join(directory, 'job.yaml');
    const command = [process.execPath, '-e', scriptedWorker];
    const container = { name: 'worker', command, env: [{ name: 'SCRIPT', value: 'hang' }] };
    const workers = { replicas: 2, template: { spec: { containers: [container] } } };
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 2, steps: 10 };
    const head = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'job' } };
    writeFileSync(job, stringify({ ...head, spec: { workers, training } }));
  });

  afterEach(async () => {
    for (const { pid } of left()) process.kill(pid, 'SIGKILL');
    if (started?.exitCode === null && started.signalCode === null) await once(started, 'exit');
    rmSync(directory, { recursive: true, force: true });
  });

  /** Live processes that mention this test's directory: launchers, the command, workers and guards. */
  function left(): { pid: number; command: string }[] {
    return readdirSync('/proc')
      .filter((pid) => /^\d+$/.test(pid) && Number(pid) !== process.pid)
      .filter((pid) => ['cmdline', 'environ'].some((file) => textOf(`/proc/${pid}/${file}`).includes(directory)))
      .map((pid) => ({ pid: Number(pid), command: textOf(`/proc/${pid}/cmdline`).replaceAll('\0', ' ') }));
  }

  function textOf(path: string): string {
    try {
      return readFileSync(path, 'utf8');
    } catch {
      return '';
    }
  }

  async function until(what: string, holds: () => boolean): Promise<void> {
    const deadline = Date.now() + 30_000;
    while (!holds()) {
      assert.ok(Date.now() < deadline, `timed out waiting for ${what}; live processes: ${JSON.stringify(left())}`);
      await sleep(50);
    }
  }

  /** Starts a command line and waits until both workers train. */
  async function begin(file: string, ...args: string[]): Promise<void> {
    const log = join(directory, 'log');
    started = spawn(file, args, {
      cwd: checkout,
      stdio: ['ignore', 'pipe', 'inherit'],
      env: { ...process.env, JOB: job, RUNS: directory, LOG: log },
      detached: true,
    });
    let out = '';
    started.stdout?.on('data', (chunk: Buffer) => {
      out += chunk.toString();
    });
    await until('training', () => (out + textOf(log)).includes('training on 2 workers'));
  }

  const run = ['run', '$JOB', '--directory', '$RUNS'].join(' ');
  const isGone = () => until('all processes to exit', () => left().length === 0);
  const pidOf = (pattern: RegExp) => {
    const found = left().find(({ command }) => pattern.test(command));
    assert.ok(found, `${pattern} in ${JSON.stringify(left())}`);
    return found.pid;
  };

  for (const [who, pattern] of [
    ['npx', /^npm exec/],
    ['the shell of npx', /^sh -c (?!npx)/],
    ['hayate.js', /^\S*node .*hayate run/],
  ] as const) {
    it(`exits with its cluster and workers after SIGKILL of ${who}`, async () => {
      await begin('sh', '-c', `exec npx hayate ${run}`);
      process.kill(pidOf(pattern), 'SIGKILL');
      await isGone();
    });
  }

  it('exits after SIGTERM of npx', async () => {
    await begin('sh', '-c', `exec npx hayate ${run}`);
    process.kill(pidOf(/^npm exec/), 'SIGTERM');
    await isGone();
  });

  it('exits after SIGKILL of a hayate.js that spawned another Node', async () => {
    await begin('sh', '-c', `exec "${process.execPath}" --import "${oldNode}" "${hayate}" ${run}`);
    process.kill(pidOf(/hayate\.js run/), 'SIGKILL');
    await isGone();
  });

  for (const [how, line] of [
    ["a script's &", `exec npx -c '"${hayate}" ${run} > $LOG & sleep 2' < /dev/zero`],
    ['setsid', `exec npx -c 'setsid "${hayate}" ${run} > $LOG & sleep 2' < /dev/zero`],
  ] as const) {
    it(`keeps running if it was detached by ${how}`, async () => {
      await begin('sh', '-c', line);
      if (started?.exitCode === null) await once(started, 'exit');
      await sleep(detectionTimeoutMs);
      assert.doesNotMatch(textOf(join(directory, 'log')), /stopping/);
      process.kill(pidOf(/hayate\.js run/), 'SIGTERM');
      await isGone();
    });
  }

  it('keeps running under nohup when its terminal closes', async () => {
    await begin('sh', '-c', `_=/usr/bin/nohup exec nohup npx hayate ${run}`);
    process.kill(-started!.pid!, 'SIGHUP');
    await until('npx to exit', () => !left().some(({ command }) => command.startsWith('npm exec')));
    await sleep(detectionTimeoutMs);
    process.kill(pidOf(/hayate run/), 'SIGTERM');
    await isGone();
  });
});
