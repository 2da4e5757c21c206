import { cpus, totalmem } from 'node:os';

/** The --json output of every benchmark, printed as the last line of stdout. */
export interface BenchDocument<Result> {
  bench: string;
  settings: Readonly<Record<string, unknown>>;
  machine: Machine;
  repeats: number;
  results: readonly Result[];
}

export interface Machine {
  cores: number;
  cpu: string;
  memoryBytes: number;
  node: string;
  /** Name and driver of the GPU, if the benchmark uses one. */
  gpu?: string;
}

export function thisMachine(): Machine {
  const all = cpus();
  return {
    cores: all.length,
    cpu: all[0]?.model ?? 'unknown',
    memoryBytes: totalmem(),
    node: process.version,
  };
}

/** @throws RangeError if `numbers` is empty. */
export function median(numbers: readonly number[]): number {
  const sorted = numbers.toSorted((a, b) => a - b);
  const high = sorted[sorted.length >> 1];
  const low = sorted[(sorted.length - 1) >> 1];
  if (high === undefined || low === undefined) throw new RangeError('median of an empty list');
  return (low + high) / 2;
}

/** Parses an integer option. Throws RangeError if it is malformed or out of range. */
export function wholeNumber(option: string, text: string, least: number, most: number): number {
  const value = Number(text);
  if (Number.isInteger(value) && value >= least && value <= most) return value;
  throw new RangeError(`--${option} ${text}: expected an integer from ${least} to ${most}`);
}
