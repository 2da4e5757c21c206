/** `npm run bench -- largest`: the deepest GPT that trains within a memory budget, without micro-batches. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { text } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import { estimatedTarget } from '../../../worker/compile/plan-target.ts';
import { Planner } from '../../../worker/compile/planner.ts';
import { formatBytes } from '../../../worker/format.ts';
import { bytesOption, machineWith } from '../document.ts';
import { engineSettings, xlaGpuOptions } from '../engine-options.ts';
import { modelNamed, parametersOption, trainingOf } from '../models.ts';
import { largestSize } from './largest-size.ts';
import { flags, sidesOption } from './options.ts';

const options = {
  ...xlaGpuOptions,
  'memory-budget': { type: 'string', default: '24Gi' },
  batch: { type: 'string', default: '16' },
  /** Of the built-in gpt2. The default is the width of GPT-3 1.3B. */
  parameters: { type: 'string', default: '{"hiddenSize":2048,"heads":16}' },
  sides: { type: 'string', default: 'hayate,pytorch,checkpointing' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

type Values = ReturnType<typeof parseArgs<{ options: typeof options }>>['values'];

interface Largest {
  layers: number;
  trainableParameters: number;
  allocatorPeakBytes: number | null;
}

/** The estimated depth may be too large by a layer or two. */
const maxAttempts = 3;

/** All sides run at once, so the GPU needs about four times the budget. Each counts the peak of its own allocator. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const { device } = engineSettings(values);
  const budgetBytes = bytesOption('memory-budget', values['memory-budget']);
  const searches = sidesOption(values.sides).map(async (side) => {
    const largest = await (side === 'hayate'
      ? inHayate(values, budgetBytes)
      : inPyTorch(values, budgetBytes, side === 'checkpointing'));
    if (largest === undefined) {
      console.log(`${side} failed`);
      process.exitCode = 1;
      return [];
    }
    const { layers, trainableParameters, allocatorPeakBytes: peak } = largest;
    console.log(`${side}: ${layers} layers, ${trainableParameters} parameters${peak ? `, ${formatBytes(peak)}` : ''}`);
    return [{ side, ...largest }];
  });
  const results = (await Promise.all(searches)).flat();
  if (values.json)
    console.log(JSON.stringify({ bench: 'largest', settings: values, machine: await machineWith(device), results }));
}

async function inHayate(values: Values, budgetBytes: number): Promise<Largest | undefined> {
  const { batch, device, precision } = values;
  const parametersOf = (layers: number) => JSON.stringify({ ...parametersOption(values.parameters), layers });
  const smallestPeak = async (layers: number) => {
    const training = await trainingOf(modelNamed('gpt2'), { batch, parameters: parametersOf(layers) });
    const request = { ...training, recycling: true, singleRank: true, microBatchSize: training.batchSize };
    const planner = await Planner.trace(request, estimatedTarget(engineSettings(values)));
    return (await planner.search.choose(0)).deviceBytes;
  };
  const estimated = await largestSize(smallestPeak, { firstSize: 4, baseBytes: 0, budgetBytes });
  for (let layers = estimated; layers > Math.max(0, estimated - maxAttempts); layers--) {
    console.error(`[hayate] training ${layers} layers`);
    const result = await runScript(process.execPath, '../main.ts', [
      ...'train --model gpt2 --engine xla --steps 3 --warm-up 3 --json'.split(' '),
      ...flags({
        batch,
        'micro-batch-size': batch,
        device,
        precision,
        parameters: parametersOf(layers),
        'memory-budget': budgetBytes,
      }),
    ]);
    if (result !== undefined && (result.allocatorPeakBytes ?? 0) <= budgetBytes) return { ...result, layers };
  }
  return undefined;
}

function inPyTorch(
  { python, batch, parameters, precision, device }: Values,
  budgetBytes: number,
  checkpoints: boolean,
) {
  const args = flags({
    batch,
    parameters,
    precision,
    device: device === 'gpu' ? 'cuda' : 'cpu',
    'budget-bytes': budgetBytes,
  });
  return runScript(python, './largest.py', checkpoints ? [...args, '--checkpointing'] : args);
}

/** The first result of the script's JSON document, or undefined if it fails. */
async function runScript(interpreter: string, script: string, args: string[]): Promise<Largest | undefined> {
  const child = spawn(interpreter, [fileURLToPath(new URL(script, import.meta.url)), ...args], {
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  const [output, [code]] = await Promise.all([text(child.stdout), once(child, 'exit')]);
  return code === 0 ? (JSON.parse(output.trim().split('\n').at(-1)!) as { results: Largest[] }).results[0] : undefined;
}
