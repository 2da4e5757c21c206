import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { availableParallelism, tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { type BenchDocument, integerOption, median, thisMachine } from '../document.ts';

interface Result {
  loader: string;
  imagesPerSecond: number;
  runs: number[];
}

const options = {
  python: { type: 'string', default: 'python3' },
  folder: { type: 'string' },
  batch: { type: 'string', default: '64' },
  warmup: { type: 'string', default: '8' },
  seconds: { type: 'string', default: '10' },
  repeats: { type: 'string', default: '3' },
  json: { type: 'boolean', default: false },
} as const;

const peer = path.join(import.meta.dirname, '../pytorch/data_loader.py');
const own = path.join(import.meta.dirname, 'measure.ts');
const images = 4096;
const cacheBytes = 3 * 2 ** 30;

const execute = (command: string, ...args: (string | number)[]) =>
  execFileSync(command, args.map(String), { encoding: 'utf8', stdio: ['ignore', 'pipe', 'inherit'] });

/** Compares the image loader with PyTorch's DataLoader. They take turns on the same files and cores. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const timing = (['batch', 'warmup', 'seconds'] as const).map((name) => integerOption(name, values[name], 1, 4096));
  const repeats = integerOption('repeats', values.repeats, 1, 100);
  const cores = availableParallelism();
  const folder = values.folder ?? mkdtempSync(path.join(tmpdir(), 'hayate-bench-'));
  const loaders = [
    // DataLoader can be faster if it leaves cores to its main process.
    ...(cores > 4 ? [cores - 2, cores] : [cores]).map((workers) => ({
      loader: `PyTorch, ${workers} workers`,
      measure: () => execute(values.python, peer, 'measure', folder, workers, ...timing),
    })),
    { loader: 'Hayate', measure: () => execute(process.execPath, own, folder, 0, ...timing) },
    { loader: 'Hayate, cached', measure: () => execute(process.execPath, own, folder, cacheBytes, ...timing) },
  ].map((each) => ({ ...each, runs: [] as number[] }));
  try {
    if (values.folder === undefined) execute(values.python, peer, 'write', folder, images);
    for (let repeat = 0; repeat < repeats; repeat++)
      for (const { loader, runs, measure } of loaders) {
        runs.push(Math.round(Number(measure())));
        console.error(`run ${repeat + 1} of ${repeats}: ${loader}, ${runs.at(-1)} images/s`);
      }
  } finally {
    if (values.folder === undefined) rmSync(folder, { recursive: true });
  }

  const results = loaders.map(({ loader, runs }) => ({ loader, imagesPerSecond: median(runs), runs }));
  const machine = { ...thisMachine(), cores };
  const document: BenchDocument<Result> = { bench: 'data', settings: values, machine, repeats, results };
  if (values.json) return console.log(JSON.stringify(document));
  const baseline = Math.max(...results.slice(0, -2).map(({ imagesPerSecond }) => imagesPerSecond));
  console.log(`JPEG, random resized crop to 224, flip; ${cores} cores; median of ${repeats}`);
  for (const { loader, imagesPerSecond: rate, runs } of results)
    console.log(
      `${loader.padEnd(20)} ${rate.toFixed(0).padStart(6)} images/s  ${(rate / baseline).toFixed(2)}×  (${runs.join(', ')})`,
    );
}
