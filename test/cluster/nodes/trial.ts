/** Runs scenarios of faults, each on its own nodes. One run yields both a verdict and the time of the recovery. */
import assert from 'node:assert/strict';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { type JobOptions, type Recovery, WatchedJob } from './job.ts';
import { Pool } from './pool.ts';
import type { Site } from './site.ts';

export interface Scenario {
  title: string;
  /** For the time of the recovery without the start of workers. The benchmark compares it; no test does. */
  goalSeconds?: number;
  run(trial: Trial): Promise<void>;
}

export interface Outcome {
  name: string;
  recovery?: Recovery | undefined;
  /** Unset if the scenario passed. */
  error?: string;
  history: string[];
}

const program = { module: 'small.ts', steps: 100 } as const;
/** Leaves 20 s after the first checkpoint to inject a fault. */
const batchMs = 250;

/** Runs a job without faults on the first node. */
export async function runUndisturbed(site: Site, name: string, options: JobOptions): Promise<TrainingJobStatus> {
  await using job = await WatchedJob.submit(site, name, options);
  return await job.untilSucceeded(1_200_000);
}

/** The nodes and the job of one scenario. */
export class Trial {
  readonly pool: Pool;
  job: WatchedJob | undefined;
  /** A second job on the same nodes. */
  rival: WatchedJob | undefined;
  recovery: Recovery | undefined;
  readonly ports: Site['ports'];
  /** The AWS_* variables that jobs get by default. */
  readonly s3Env: Site['s3Env'];
  readonly #site: Site;
  readonly #undisturbed: (replicas: number) => Promise<TrainingJobStatus>;

  constructor(site: Site, name: string, undisturbed: (replicas: number) => Promise<TrainingJobStatus>) {
    this.pool = new Pool(name);
    this.#site = site;
    this.ports = site.ports;
    this.s3Env = site.s3Env;
    this.#undisturbed = undisturbed;
  }

  async submit(options: Partial<JobOptions> & { replicas: number }): Promise<WatchedJob> {
    const { name } = this.pool;
    this.job = await WatchedJob.submit(this.#site, name, {
      ...program,
      pool: name,
      parameters: { batchMs },
      ...options,
    });
    return this.job;
  }

  async submitRival(options: Parameters<Trial['submit']>[0]): Promise<WatchedJob> {
    const { name } = this.pool;
    this.rival = await WatchedJob.submit(this.#site, `rival-${name}`, {
      ...program,
      pool: name,
      parameters: { batchMs },
      ...options,
    });
    return this.rival;
  }

  /** Adds nodes, and lets a job train on them up to its first checkpoint. */
  async train(nodes: number, options: Parameters<Trial['submit']>[0]): Promise<WatchedJob> {
    await this.pool.add(nodes);
    const job = await this.submit(options);
    await job.untilCheckpoint();
    return job;
  }

  /** Injects a fault, and waits for the next step of a later attempt. */
  async recoverFrom(fault: () => Promise<unknown>): Promise<void> {
    const job = this.job!;
    const startMs = performance.now();
    const attempt = job.status.attempt ?? 0;
    job.note('THE FAULT BEGINS');
    await fault();
    this.recovery = await job.recoverySince(startMs, attempt);
  }

  /** The job must end with the weights of an undisturbed one, or with its loss within rounding if it was resized. */
  async finish(job = this.job!): Promise<TrainingJobStatus> {
    const status = await job.untilSucceeded();
    const isResized = status.elastic !== undefined;
    const expected = await this.#undisturbed(isResized ? 2 : status.workers!.desired);
    if (isResized) assertClose(status.progress?.loss, expected.progress?.loss, 1e-4);
    else assert.equal(status.progress?.weightsDigest, expected.progress?.weightsDigest ?? 'a digest');
    const healthy = this.pool.nodes.filter((node) => !this.pool.disturbed.has(node));
    const untrue = [
      'data has changed',
      'StepsLost',
      'add a toleration',
      ...healthy.map((node) => `${node} should have`),
    ];
    assert.deepEqual(job.said(new RegExp(untrue.join('|'))), []);
    assert.ok(!job.waits.has('unnamed'));
    assert.deepEqual([...job.intrusivePods], []);
    return status;
  }
}

export function assertClose(actual: string | undefined, expected: string | undefined, tolerance: number): void {
  assert.ok(Math.abs(Number(actual) / Number(expected) - 1) <= tolerance, `${actual} is not close to ${expected}`);
}

/** Runs up to `concurrency` scenarios at a time. A failure is an outcome, and stops no other scenario. */
export async function runScenarios(
  site: Site,
  scenarios: Readonly<Record<string, Scenario>>,
  concurrency: number,
  onOutcome: (outcome: Outcome) => void,
): Promise<void> {
  const references = new Map<number, Promise<TrainingJobStatus>>();
  const undisturbed = (replicas: number) => {
    const options = { ...program, replicas, parameters: {} };
    if (!references.has(replicas)) references.set(replicas, runUndisturbed(site, `undisturbed-${replicas}`, options));
    return references.get(replicas)!;
  };
  const waiting = Object.entries(scenarios).values();
  const work = async () => {
    for (const [name, scenario] of waiting) {
      const trial = new Trial(site, name, undisturbed);
      const failure = await scenario.run(trial).then(
        () => ({}),
        (error: Error) => ({ error: error.stack ?? error.message }),
      );
      const jobs = [trial.job, trial.rival].filter((job) => job !== undefined);
      const history = jobs.flatMap((job) => [`job ${job.name}:`, ...job.history]);
      onOutcome({ name, recovery: trial.recovery, history, ...failure });
      for (const job of jobs) await job[Symbol.asyncDispose]();
      await trial.pool[Symbol.asyncDispose]();
    }
  };
  await Promise.all(Array.from({ length: concurrency }, work));
}
