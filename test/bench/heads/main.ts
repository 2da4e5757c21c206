/**
 * `npm run bench -- heads [--jobs A,B] [--device gpu --precision bfloat16] [--json]`: the time per row in warm steps
 * and validations of classifiers and a reward model, against `Trainer` and `RewardTrainer` on the same rows. On a CPU
 * that is CPU time, so run it with `taskset -c 0`, and idle threads do not count. Needs XLA.
 */
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import type { Engine } from '../../../worker/engine/engine.ts';
import { aggregateMetrics } from '../../../worker/membership/aggregate.ts';
import { start } from '../../../worker/models/hugging-face/testing/fine-tune.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { loadBuiltin } from '../../../worker/program/load.ts';
import { parseParameters } from '../../../worker/program/parameters.ts';
import { trainSingleRank } from '../../../worker/step/testing/train-single-rank.ts';
import { trainingOf } from '../../round-trips/published-jobs.ts';
import { machineWith } from '../document.ts';
import { engineOptions, engineSettings, openBenchEngine } from '../engine-options.ts';
import { cpuJobs, type Job, jobs, words } from './jobs.ts';

const options = {
  ...engineOptions,
  jobs: { type: 'string', default: Object.keys(cpuJobs).join() },
  /** Default: the Python of the round trips. */
  python: { type: 'string' },
  json: { type: 'boolean', default: false },
} as const;
type Values = ReturnType<typeof parseArgs<{ options: typeof options }>>['values'];

const warmUpSteps = 2;
/** Whole epochs are timed, until they have this many steps. */
const minTimedSteps = 8;
/** With random weights, both sides start from one head, so their losses must agree up to the rounding of bfloat16. */
const maxLossDifference = 0.02;

interface Side {
  /** Per row. */
  trainingSeconds: number;
  validationSeconds: number;
  /** The validation losses before and after training. */
  initialLoss: number;
  finalLoss: number;
}

export interface Result {
  job: string;
  rowsPerStep: number;
  hayate: Side & { startSeconds: number; notes: readonly string[] };
  trainer: Side;
  /** `Trainer` with `group_by_length`, and with validation rows that are sorted by their length. */
  grouped?: Side;
}

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const settings = engineSettings(values);
  const names = values.jobs.split(',');
  const unknown = names.find((name) => jobs[name] === undefined);
  if (unknown !== undefined) throw new RangeError(`--jobs ${unknown}: expected some of ${Object.keys(jobs).join()}`);
  const engine = await openBenchEngine('xla', settings);
  const results: Result[] = [];
  for (const name of names) {
    results.push({ job: name, ...(await compare(jobs[name]!, engine, values)) });
    console.error(results.at(-1));
  }
  const machine = await machineWith(settings.device);
  if (values.json) console.log(JSON.stringify({ bench: 'heads', settings: values, machine, results }));
}

async function compare(given: Job, engine: Engine, { device, precision, python }: Values) {
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-heads-'));
  const { task, randomConfig, isUneven = false } = given;
  const job = randomConfig ? { ...given, model: path.join(directory.path, given.model) } : given;
  const callPeer = (request: object): unknown => {
    const oneThread = { OMP_NUM_THREADS: '1', MKL_NUM_THREADS: '1', OPENBLAS_NUM_THREADS: '1' };
    const output = execFileSync(python ?? transformersPython(), [path.join(import.meta.dirname, 'trainer.py')], {
      cwd: directory.path,
      input: JSON.stringify({ ...request, model: job.model }),
      encoding: 'utf8',
      env: { ...process.env, ...oneThread },
    });
    return JSON.parse(output.trim().split('\n').at(-1)!);
  };
  if (randomConfig) callPeer({ randomConfig, words });
  const training = trainingOf(job, directory.path);
  const clock = device === 'gpu' ? () => performance.now() / 1000 : cpuSeconds;
  const { rowsPerStep, epochs, ...hayate } = await measureHayate(training, task.rows.length, engine, clock);
  const hasLora = 'lora' in training.parameters;
  const request = {
    ...task,
    inputs: undefined,
    rowsPerStep,
    warmUpSteps,
    epochs,
    hasLora,
    isUneven,
    device,
    precision,
  };
  const peers = callPeer(request) as Pick<Result, 'trainer' | 'grouped'>;
  const [ours, theirs] = [hayate.initialLoss, peers.trainer.initialLoss];
  if (randomConfig && !(Math.abs(ours / theirs - 1) <= maxLossDifference))
    throw new Error(`the loss before training is ${ours}, but ${theirs} in transformers`);
  return { rowsPerStep, hayate, ...peers };
}

function cpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

async function measureHayate(
  { program: { builtin }, parameters: given, globalBatchSize: batchSize }: ReturnType<typeof trainingOf>,
  rows: number,
  engine: Engine,
  clock: () => number,
) {
  const defined = await loadBuiltin(builtin);
  // The job validates only before its first step, which warms validation up, and after its last.
  const program = { ...defined, validation: { ...defined.validation!, everySteps: Number.MAX_SAFE_INTEGER } };
  const beganSeconds = clock();
  const { training, state } = await start(program, engine, parseParameters(program, given), {
    batchSize,
    singleRank: true,
  });
  const startSeconds = clock() - beganSeconds;
  const stepsPerEpoch = training.data.samples! / batchSize;
  const epochs = Math.ceil(minTimedSteps / stepsPerEpoch);
  const timedSteps = Math.ceil(epochs * stepsPerEpoch);
  const steps = warmUpSteps + timedSteps;
  const stepEnds: number[] = [];
  const validations: { loss: number; end: number }[] = [];
  await trainSingleRank(training, {
    state,
    steps,
    checkpointEverySteps: 2 * steps,
    post: ({ kind }) => void (kind === 'step' && stepEnds.push(clock())),
    async reportValidation({ measures }) {
      validations.push({ loss: aggregateMetrics([measures])['loss']!, end: clock() });
      return { isBest: false };
    },
  });
  const rowsPerStep = rows / stepsPerEpoch;
  return {
    rowsPerStep,
    epochs,
    startSeconds,
    notes: training.notes,
    trainingSeconds: (stepEnds.at(-1)! - stepEnds[warmUpSteps - 1]!) / timedSteps / rowsPerStep,
    validationSeconds: (validations.at(-1)!.end - stepEnds.at(-1)!) / rows,
    initialLoss: validations[0]!.loss,
    finalLoss: validations.at(-1)!.loss,
  };
}
