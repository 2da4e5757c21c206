import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { readOptional } from '../../../crds/optional-input.ts';
import { cacheRoot } from '../../../worker/install/cache.ts';

export interface JobOptions {
  /** The Hayate that runs the job. */
  checkout: string;
  /** Holds the job's files, and the executables that all jobs share, as a job's storage does for its attempts. */
  directory: string;
  workers: { replicas: number; processesPerWorker?: number };
  spec: object;
  training: object;
}

/** What a rank has logged about its start, in seconds by the name of the phase. */
export type Phases = Record<string, number>;

const name = 'start';
const maxAttempts = 4;
const pollMs = 100;

/** A local job whose pods each begin with empty caches, as on a cluster. */
export class LocalJob implements AsyncDisposable {
  readonly #folder: string;
  readonly #ranks: number;
  readonly #process: ChildProcess;
  readonly #exited: Promise<unknown>;
  #output = '';

  constructor({ checkout, directory, workers, spec, training }: JobOptions) {
    this.#folder = mkdtempSync(path.join(directory, 'job-'));
    this.#ranks = workers.replicas * (workers.processesPerWorker ?? 1);
    const executables = path.join(directory, 'executables');
    mkdirSync(executables, { recursive: true });
    for (let pod = 0; pod < workers.replicas * maxAttempts; pod++) {
      const home = this.#homeOf(pod % workers.replicas, 1 + Math.floor(pod / workers.replicas));
      mkdirSync(path.join(home, 'hayate'), { recursive: true });
      // The engine and the compiled modules are part of a pod's image.
      for (const each of ['native', 'modules'])
        symlinkSync(cacheRoot(process.env, each), path.join(home, 'hayate', each));
      symlinkSync(executables, path.join(home, 'hayate/executables'));
    }
    const label = (key: string) => ({ fieldRef: { fieldPath: `metadata.labels['hayate.dev/${key}']` } });
    const home = this.#homeOf('$(INDEX)', '$(ATTEMPT)');
    const env = [
      { name: 'INDEX', valueFrom: label('worker-index') },
      { name: 'ATTEMPT', valueFrom: label('attempt') },
      { name: 'XDG_CACHE_HOME', value: home },
      { name: 'HF_HOME', value: `${home}/huggingface` },
      { name: 'HF_HUB_CACHE', value: `${home}/huggingface/hub` },
    ];
    const template = { spec: { containers: [{ name: 'worker', env }] } };
    const job = {
      workers: { ...workers, template },
      ...spec,
      training: { program: { builtin: 'causal-lm' }, ...training },
    };
    const manifest = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name }, spec: job };
    writeFileSync(path.join(this.#folder, 'job.json'), JSON.stringify(manifest));
    const cli = path.join(checkout, 'deploy/cli/hayate.js');
    this.#process = spawn(process.execPath, [cli, 'run', 'job.json'], { cwd: this.#folder });
    this.#exited = once(this.#process, 'exit');
    for (const stream of [this.#process.stdout!, this.#process.stderr!])
      stream.on('data', (text) => (this.#output += text));
  }

  /** Waits until every rank has ended the first step of its `start`th attempt. Returns their phases by rank. */
  async started(start: number): Promise<Phases[]> {
    const linesOf = (rank: number) =>
      this.#lines().filter((line) => line.rank === rank && line.msg.startsWith('first step'));
    const ranks = Array.from({ length: this.#ranks }, (_, rank) => rank);
    await this.#until(() => ranks.every((rank) => linesOf(rank).length >= start));
    return ranks.map((rank) => {
      const phases = linesOf(rank)[start - 1]!.msg.matchAll(/(?:^|[:,] )([a-z ]+?) ([\d.]+) s/g);
      return Object.fromEntries(Array.from(phases, ([, phase, seconds]) => [phase, Number(seconds)]));
    });
  }

  /** Waits for a checkpoint that is written from now on. */
  async saved(): Promise<void> {
    const count = () => this.#lines().filter(({ msg }) => /^wrote \S+step-/.test(msg)).length;
    const before = count();
    await this.#until(() => count() > before);
  }

  /** How often any rank has logged progress in tokenizing. */
  get tokenizingLines(): number {
    return this.#lines().filter(({ msg }) => msg.startsWith('tokenizing')).length;
  }

  /** Kills the process of a pod with one rank. */
  kill(index: number): void {
    const isOfPod = (file: string) => readOptional(file)?.includes(`XDG_CACHE_HOME=${this.#homeOf(index, '')}`);
    const pids = globSync('/proc/[0-9]*/environ')
      .filter(isOfPod)
      .map((file) => Number(file.split('/')[2]));
    process.kill(Math.min(...pids), 'SIGKILL');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#process.kill('SIGINT');
    await this.#exited;
    rmSync(this.#folder, { recursive: true });
  }

  #homeOf(index: number | string, attempt: number | string): string {
    return path.join(this.#folder, `pod-${index}-${attempt}`);
  }

  /** The log lines of all pods, in the order of their times. */
  #lines(): { msg: string; rank: number; time: string }[] {
    const files = globSync(path.join(this.#folder, '.hayate/runs/*/logs/*'));
    const lines = files.flatMap((file) => readFileSync(file, 'utf8').match(/\{.*"msg".*\}$/gm) ?? []);
    return lines.map((line) => JSON.parse(line)).sort((a, b) => String(a.time).localeCompare(String(b.time)));
  }

  async #until(isDone: () => boolean): Promise<void> {
    for (let hasExited = false; !isDone(); await sleep(pollMs)) {
      assert.ok(!hasExited, `the job has ended early:\n${this.#output}`);
      hasExited = this.#process.exitCode !== null;
    }
  }
}
