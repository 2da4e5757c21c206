/**
 * `npm run bench -- heads [--jobs A,B] [--json]`: the CPU time of warm steps of classifiers and a reward model with
 * published weights, against `Trainer` and `RewardTrainer` on the same rows. Run it with `taskset -c 0`, so that idle
 * threads do not count. Needs XLA for CPUs.
 */
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { openTestEngine } from '../../../worker/engine/testing/test-engines.ts';
import { start } from '../../../worker/models/hugging-face/testing/fine-tune.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import type { IndexedDataset } from '../../../worker/program/define.ts';
import { loadBuiltin } from '../../../worker/program/load.ts';
import { parseParameters } from '../../../worker/program/parameters.ts';
import { trainSingleRank } from '../../../worker/step/testing/train-single-rank.ts';
import { type PublishedJob, publishedJobs, trainingOf } from '../../round-trips/published-jobs.ts';
import { median, thisMachine } from '../document.ts';

const warmUpSteps = 2;
const steps = 8;

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const known = Object.keys(publishedJobs).join();
  const options = { jobs: { type: 'string', default: known }, json: { type: 'boolean', default: false } } as const;
  const { values } = parseArgs({ args: argv, options });
  const results = [];
  for (const name of values.jobs.split(',')) {
    const job = publishedJobs[name];
    if (job === undefined) throw new RangeError(`--jobs ${name}: expected some of ${known}`);
    results.push({ job: name, ...(await compare(job)) });
    console.error(results.at(-1));
  }
  console.log(
    values.json ? JSON.stringify({ bench: 'heads', settings: values, machine: thisMachine(), results }) : results,
  );
}

async function compare(job: PublishedJob) {
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-heads-'));
  const training = trainingOf(job, directory.path);
  const { numSamples, seconds } = await measureHayate(training);
  const { task, model } = job;
  const rowsPerStep = (task.rows.length * job.globalBatchSize) / numSamples;
  const request = { ...task, model, rowsPerStep, steps, hasLora: 'lora' in training.parameters };
  const output = execFileSync(transformersPython(), [path.join(import.meta.dirname, 'trainer.py')], {
    cwd: directory.path,
    input: JSON.stringify(request),
    encoding: 'utf8',
    env: { ...process.env, OMP_NUM_THREADS: '1', MKL_NUM_THREADS: '1', OPENBLAS_NUM_THREADS: '1' },
  });
  const cpuSeconds = warmStepSeconds(seconds);
  const peerCpuSeconds = warmStepSeconds(JSON.parse(output.trim().split('\n').at(-1)!));
  return { rowsPerStep, cpuSeconds, peerCpuSeconds, ratio: cpuSeconds / peerCpuSeconds };
}

/** @param seconds the CPU time of the process at the end of each step */
const warmStepSeconds = (seconds: readonly number[]) =>
  median(seconds.slice(warmUpSteps).map((end, at) => end - seconds[warmUpSteps + at - 1]!));

async function measureHayate({
  program: { builtin },
  parameters: given,
  globalBatchSize,
}: ReturnType<typeof trainingOf>) {
  const { validation: _, ...program } = await loadBuiltin(builtin);
  const parameters = parseParameters(program, given);
  const { numSamples } = (await program.data({ parameters } as never)) as IndexedDataset;
  const { training, state } = await start(program, await openTestEngine('xla'), parameters, {
    batchSize: globalBatchSize,
  });
  const seconds: number[] = [];
  await trainSingleRank(training, {
    state,
    steps,
    checkpointEverySteps: 2 * steps,
    post({ kind }) {
      const { user, system } = process.cpuUsage();
      if (kind === 'step') seconds.push((user + system) / 1e6);
    },
  });
  return { numSamples, seconds };
}
