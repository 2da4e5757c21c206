import { execFile } from 'node:child_process';
import { cpus, totalmem } from 'node:os';
import { promisify } from 'node:util';
import { parseQuantity } from '../../crds/quantity.ts';
import type { EngineSettings } from '../../worker/engine/engine.ts';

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
export function integerOption(option: string, text: string, min: number, max: number): number {
  const value = Number(text);
  if (Number.isInteger(value) && value >= min && value <= max) return value;
  throw new RangeError(`--${option} ${text}: expected an integer from ${min} to ${max}`);
}

/** Describes this machine, including its GPU if `device` is `gpu`. */
export async function machineWith(device: EngineSettings['device']): Promise<Machine> {
  const gpu = device === 'gpu' ? await gpuName() : undefined;
  return { ...thisMachine(), ...(gpu !== undefined && { gpu }) };
}

/** Name and driver of the first NVIDIA GPU; undefined if there is none. */
async function gpuName(): Promise<string | undefined> {
  try {
    const query = ['--query-gpu=name,driver_version', '--format=csv,noheader'];
    const { stdout } = await promisify(execFile)('nvidia-smi', query);
    return stdout.trim().split('\n')[0];
  } catch {
    return undefined;
  }
}

/** Parses a Kubernetes quantity. Throws RangeError unless it is positive. */
export function bytesOption(name: string, text: string): number {
  const bytes = parseQuantity(text) ?? 0;
  if (bytes > 0) return bytes;
  throw new RangeError(`--${name} ${text}: expected a quantity such as 24Gi`);
}
