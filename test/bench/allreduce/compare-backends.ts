/**
 * Compares Hayate's transports with PyTorch's Gloo. Runs are interleaved so that background load affects all equally.
 */
import { execFile } from 'node:child_process';
import { loadavg } from 'node:os';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { z } from 'zod';
import { type BenchDocument, median, thisMachine } from '../document.ts';
import { startRanks } from '../ranks.ts';
import { calibrate, planOf, type Settings, warmUp } from './allreduce.ts';

interface Backend {
  name: string;
  /** Returns the median all-reduce time in seconds for each configured size. */
  measure: () => Promise<number[]>;
  end: () => Promise<unknown>;
}

interface Result {
  name: string;
  bytes: number;
  /** Median over the rounds. */
  seconds: number;
}

const glooDocument = z.object({ results: z.array(z.object({ seconds: z.number() })) });
const script = fileURLToPath(new URL('../pytorch/allreduce.py', import.meta.url));

/** Prints a table of milliseconds by size and backend, or a JSON document. */
export async function compareBackends(settings: Settings): Promise<void> {
  const { worldSize, bytes, repeats, rounds, transports, gloo, json } = settings;
  const backends = await Promise.all(transports.map((transport) => ours(settings, transport)));
  if (gloo !== undefined) backends.push(glooBackend(settings, gloo));
  const loads: number[] = [];
  const seconds = backends.map((): number[][] => []);
  try {
    for (let round = 0; round < rounds; round++)
      for (const [i, { measure }] of backends.entries()) {
        loads.push(loadavg()[0]!);
        seconds[i]!.push(await measure());
      }
  } finally {
    await Promise.all(backends.map(({ end }) => end()));
  }
  const results = backends.flatMap(({ name }, i) =>
    bytes.map((size, at): Result => ({ name, bytes: size, seconds: median(seconds[i]!.map((round) => round[at]!)) })),
  );
  const machine = thisMachine();
  if (json) {
    const document: BenchDocument<Result> = {
      bench: 'allreduce-backends',
      settings: { worldSize, channels: settings.channels, rounds, loads },
      machine,
      repeats,
      results,
    };
    console.log(JSON.stringify(document));
    return;
  }
  console.log(`${worldSize} ranks on ${machine.cores} cores of ${machine.cpu}, load ${median(loads).toFixed(1)}`);
  console.log(`ms, medians of ${rounds} rounds of ${repeats}, slowest rank\n`);
  const row = (...cells: string[]) => console.log(cells.map((cell) => cell.padStart(12)).join(''));
  row('bytes', ...backends.map(({ name }) => name));
  for (const size of bytes)
    row(String(size), ...results.filter((r) => r.bytes === size).map((r) => (1000 * r.seconds).toFixed(3)));
}

async function ours(settings: Settings, transport: Settings['transports'][number]): Promise<Backend> {
  const { worldSize, channels, repeats } = settings;
  const ranks = await startRanks({ worldSize, channels, transport });
  const constants = await calibrate(ranks);
  await warmUp(ranks, settings, constants);
  const time = async (size: number) => {
    const plan = planOf(settings, size, constants);
    const responses = await Promise.all(ranks.map((rank) => rank.request({ kind: 'time', plan, repeats }, 'timed')));
    return median(
      Array.from({ length: repeats }, (_, i) => Math.max(...responses.map(({ buckets }) => buckets[0]!.seconds[i]!))),
    );
  };
  const measure = async () => {
    const seconds: number[] = [];
    for (const size of settings.bytes) seconds.push(await time(size));
    return seconds;
  };
  return { name: transport.toLowerCase(), measure, end: () => Promise.all(ranks.map((rank) => rank.kill())) };
}

function glooBackend({ worldSize, bytes, repeats }: Settings, python: string): Backend {
  const options = ['--world-size', worldSize, '--repeats', repeats, '--bytes', ...bytes].map(String);
  const measure = async () => {
    const { stdout } = await promisify(execFile)(python, [script, ...options]).catch(({ message }: Error) => {
      const why = message.trim().split('\n').at(-1);
      throw new RangeError(`--gloo ${python} must be a Python interpreter with PyTorch installed: ${why}`);
    });
    const document = glooDocument.parse(JSON.parse(stdout.trim().split('\n').at(-1) ?? ''));
    return document.results.map(({ seconds }) => seconds);
  };
  return { name: 'gloo', measure, end: async () => {} };
}
