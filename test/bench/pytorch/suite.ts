/** `npm run bench -- pytorch`: step time and memory of several models in Hayate and in PyTorch, in one run. */
import { availableParallelism } from 'node:os';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import { type BenchDocument, bytesOption, integerOption, machineWith } from '../document.ts';
import { engineSettings, xlaGpuOptions } from '../engine-options.ts';
import { modelNamed, parametersOption } from '../models.ts';
import { type PausedProcess, startPaused } from '../paused-process.ts';
import type { Compilation } from '../train/compilation.ts';
import { flags, sidesOption } from './options.ts';
import { describeResult, type SuiteResult, suiteTable } from './suite-table.ts';

const options = {
  ...xlaGpuOptions,
  models: { type: 'string', default: 'gpt2,vit,resnet50,mobilenet-v2,lstm' },
  sides: { type: 'string', default: 'hayate,pytorch' },
  modes: { type: 'string', default: 'eager,compile,graphs' },
  /** Hayate's memory.budget for each model, such as 2600Mi,1450Mi. */
  'memory-budgets': { type: 'string' },
  batch: { type: 'string' },
  /** The parameters of each program by model name, as JSON. */
  parameters: { type: 'string' },
  steps: { type: 'string', default: '50' },
  /** How many models XLA compiles at once. Its autotuning is most accurate with 1. */
  'compile-jobs': { type: 'string', default: '5' },
  /** A benchmark that is not ready to be timed by then fails. */
  'prepare-seconds': { type: 'string', default: '420' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

type Values = ReturnType<typeof parseArgs<{ options: typeof options }>>['values'];
type Limit = <T>(task: () => Promise<T>) => Promise<T>;

interface Benchmark {
  label: string;
  /** Options that both frameworks take. */
  args: string[];
  values: Values;
  remainingMs: () => number;
}

interface Prepared {
  child: PausedProcess;
  compilation?: Compilation;
}

const timingTimeoutMs = 90_000;

/** `argv` excludes the benchmark name. Sets exit code 1 if any benchmark fails. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const { device } = engineSettings(values);
  const models = values.models.split(',').map(modelNamed);
  const sides = sidesOption(values.sides);
  const budgets = values['memory-budgets']?.split(',').map((text) => bytesOption('memory-budgets', text));
  if (budgets !== undefined && budgets.length !== models.length)
    throw new RangeError('--memory-budgets: give one for each model');
  const parameters = parametersOption(values.parameters);
  const steps = integerOption('steps', values.steps, 1, 1000);
  const deadlineMs = performance.now() + 1000 * integerOption('prepare-seconds', values['prepare-seconds'], 1, 86_400);
  const [compileJobs, oneAtATime] = [limit(integerOption('compile-jobs', values['compile-jobs'], 1, 64)), limit(1)];

  const preparing = models.flatMap(({ name, batch }, at) =>
    sides.map(async (side) => {
      const label = `${name} ${side}`;
      const args = flags({
        model: name,
        batch: values.batch ?? batch,
        parameters: JSON.stringify(parameters[name] ?? {}),
        precision: values.precision,
        steps,
      });
      if (side === 'checkpointing') args.push('--checkpointing');
      if (side === 'hayate' && budgets) args.push('--memory-budget', String(budgets[at]));
      const benchmark = { label, args, values, remainingMs: () => deadlineMs - performance.now() };
      const prepare = side === 'hayate' ? prepareHayate(benchmark, compileJobs) : preparePyTorch(benchmark, oneAtATime);
      const prepared = await prepare.catch((error: Error) => reportFailure(label, error));
      if (prepared) console.error(`[${label}] ready after ${Math.round(process.uptime())} s`);
      return prepared ? [{ label, ...prepared }] : [];
    }),
  );

  const results: SuiteResult[] = [];
  for (const { label, child, compilation } of (await Promise.all(preparing)).flat()) {
    child.resume();
    const document = await child
      .read<BenchDocument<SuiteResult>>(timingTimeoutMs)
      .catch((error: Error) => reportFailure(label, error));
    await child.kill();
    for (const result of document?.results ?? []) {
      results.push({ ...result, ...(compilation && { compilation }) });
      console.log(describeResult(result));
    }
  }
  console.log(`\n${suiteTable(results.filter(({ checkpointing }) => !checkpointing))}`);
  if (sides.includes('checkpointing')) {
    const table = suiteTable(results.filter(({ mode, checkpointing }) => mode === undefined || checkpointing));
    console.log(`\nWith activation checkpointing in PyTorch:\n\n${table}`);
  }
  if (!values.json) return;
  const machine = await machineWith(device);
  console.log(JSON.stringify({ bench: 'train', settings: values, machine, repeats: steps, results }));
}

async function prepareHayate({ label, args, values, remainingMs }: Benchmark, compileJobs: Limit): Promise<Prepared> {
  const main = fileURLToPath(new URL('../main.ts', import.meta.url));
  const own = [...flags({ engine: 'xla', device: values.device, 'warm-up': 15 }), '--resident-batch', '--json'];
  if (values.deterministic) own.push('--deterministic');
  const build = async () => {
    const child = startPaused(label, process.execPath, [main, 'train', ...args, ...own]);
    return { child, ...(await child.read<{ compilation: Compilation }>(remainingMs())) };
  };
  const first = await compileJobs(build);
  // Autotuning fragments the allocator's pool, so memory is measured in a process that starts from a warm cache.
  const wasCold = first.compilation.cached < first.compilation.executables;
  const { child } = wasCold ? await first.child.kill().then(build) : first;
  child.resume();
  await child.read(remainingMs());
  return { child, compilation: first.compilation };
}

async function preparePyTorch({ label, args, values, remainingMs }: Benchmark, oneAtATime: Limit): Promise<Prepared> {
  const script = fileURLToPath(new URL('./train.py', import.meta.url));
  const own = flags({
    device: values.device === 'gpu' ? 'cuda' : 'cpu',
    layout: 'NHWC',
    optimizer: 'fused',
    windows: 1,
  });
  const env = { TORCHINDUCTOR_COMPILE_THREADS: String(Math.ceil(availableParallelism() / 3)), ...process.env };
  const child = startPaused(label, values.python, [script, ...args, ...own, '--mode', ...values.modes.split(',')], env);
  const advance = () => {
    child.resume();
    return child.read(remainingMs());
  };
  await child.read(remainingMs());
  // train.py also pauses after its first eager step, in which cuDNN benchmarks its algorithms.
  await oneAtATime(advance);
  await advance();
  return { child };
}

function reportFailure(label: string, { message }: Error): undefined {
  console.log(`${label} failed: ${message}`);
  process.exitCode = 1;
}

function limit(concurrency: number): Limit {
  const running = new Set<Promise<unknown>>();
  return async (task) => {
    while (running.size >= concurrency) await Promise.race(running).catch(() => {});
    const result = task().finally(() => running.delete(result));
    running.add(result);
    return result;
  };
}
