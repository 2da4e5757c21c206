/**
 * `npm run bench -- expert-kernels`: times each Triton kernel of a layer of experts, with Hayate's tiles and others.
 */
import { parseArgs } from 'node:util';
import { interpretingClient } from '../../../worker/engine/xla/lowering/testing/interpreting-client.ts';
import { openPjrtClient } from '../../../worker/engine/xla/pjrt/open.ts';
import { integerOption, machineWith, median } from '../document.ts';
import { deviceOption } from '../engine-options.ts';
import { describeTiles, type Layer, matmulsOf, unevenRouting } from './layer.ts';
import { Bench, compileAll, type Timing } from './measure.ts';

/** The default sizes are those of the case `qwen3-moe-lora`. */
const options = {
  /** On a CPU, an interpreter runs the kernels, so the times mean nothing. */
  device: { type: 'string', default: 'gpu' },
  tokens: { type: 'string', default: '8192' },
  experts: { type: 'string', default: '128' },
  'top-k': { type: 'string', default: '8' },
  features: { type: 'string', default: '2048' },
  units: { type: 'string', default: '768' },
  rank: { type: 'string', default: '16' },
  /** The most choices of tiles for each kernel. With 1, only Hayate's own are timed. */
  choices: { type: 'string', default: '20' },
  rounds: { type: 'string', default: '5' },
  json: { type: 'boolean', default: false },
} as const;

export interface Result {
  name: string;
  isInLoraStep: boolean;
  /** Hayate's own tiles come first. */
  timings: Timing[];
}

/** The last bit of bfloat16 is up to 1 / 128 of a value, and the largest value need not be among the samples. */
const tolerance = 1 / 48;
const isRight = ({ error, difference }: Timing) => error <= tolerance && difference <= tolerance;

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const integer = (name: Exclude<keyof typeof options, 'device' | 'json'>, max = 65_536) =>
    integerOption(name, values[name], 1, max);
  const experts = integer('experts');
  const widths = { features: integer('features'), units: integer('units'), rank: integer('rank') };
  const layer: Layer = { tokens: integer('tokens'), experts, topK: integer('top-k', experts), ...widths };
  const [choices, rounds, device] = [integer('choices'), integer('rounds'), deviceOption(values.device)];
  const isGpu = device === 'gpu';
  const opened = openPjrtClient(device, process.env);
  const client = isGpu ? opened : interpretingClient(opened, 9);

  const routing = unevenRouting(layer);
  const matmuls = matmulsOf(layer, routing, client.computeCapability);
  const chosen = matmuls.map((matmul) => ({ ...matmul, tiles: matmul.tiles.slice(0, choices) }));
  const all = await compileAll(client, chosen, routing);
  const busiest = (Math.max(...routing.map(({ length }) => length)) * experts) / (layer.tokens * layer.topK);
  console.log(`The busiest expert has ${busiest.toFixed(1)} times the mean. Hayate's own tiles come first.`);
  const bench = await Bench.open(client, routing, isGpu ? 2 ** 28 : 1);
  const results = all.map((compiled): Result => {
    const { name, isInLoraStep, multiplications } = compiled.matmul;
    const timings = bench.measure(compiled, rounds, isGpu ? 10 : 1);
    console.log(name);
    for (const timing of timings) console.log(`  ${describeTiming(timing, multiplications)}`);
    for (const tiles of compiled.refused) console.log(`  ${describeTiles(tiles)}: does not compile`);
    return { name, isInLoraStep, timings };
  });
  opened.dispose();

  const ofStep = results.filter(({ isInLoraStep }) => isInLoraStep);
  const totalMs = ofStep.reduce((sum, { timings }) => sum + median(timings[0]!.milliseconds), 0);
  console.log(`With LoRA, a layer's ${ofStep.length} kernels take ${totalMs.toFixed(3)} ms.`);
  if (!results.every(({ timings }) => timings.every(isRight))) process.exitCode = 1;
  if (!values.json) return;
  const machine = await machineWith(device);
  console.log(JSON.stringify({ bench: 'expert-kernels', settings: values, machine, repeats: rounds, results }));
}

function describeTiming(timing: Timing, multiplications: number): string {
  const { tiles, milliseconds, error, difference } = timing;
  const ms = median(milliseconds);
  const range = `${Math.min(...milliseconds).toFixed(3)} to ${Math.max(...milliseconds).toFixed(3)}`;
  const speed = `${ms.toFixed(3)} ms (${range}), ${((2 * multiplications) / ms / 1e9).toFixed(0)} TFLOP/s`;
  const errors = `error ${error.toFixed(4)}, difference ${difference.toFixed(4)}`;
  return `${describeTiles(tiles)}: ${speed}, ${errors}${isRight(timing) ? '' : ', WRONG'}`;
}
