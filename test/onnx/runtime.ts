import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import path from 'node:path';
import { cacheRoot } from '../../worker/install/cache.ts';
import { withLock } from '../../worker/install/lock.ts';
import { defaultStorage } from '../../worker/io/storage/open-storage.ts';
import type { ModelFile } from '../../worker/models/files/layers-format.ts';

export interface Values {
  shape: readonly number[];
  values: ArrayLike<number>;
}

export interface Run {
  error?: string;
  batches: { shape: number[]; values: string[] }[][];
  operators: Record<string, number>;
  inputs: Record<string, (number | string)[]>;
  outputs: string[];
  metadata: Record<string, string>;
}

/** A Python with onnx and onnxruntime: HAYATE_TEST_PYTHON, or a virtual environment that this installs. */
export async function onnxPython(): Promise<string> {
  if (process.env['HAYATE_TEST_PYTHON']) return process.env['HAYATE_TEST_PYTHON'];
  const venv = path.join(cacheRoot(process.env), '../onnx');
  const install = async () => {
    execFileSync('python3', ['-m', 'venv', venv]);
    const requirements = path.join(import.meta.dirname, 'requirements.txt');
    execFileSync(path.join(venv, 'bin/pip'), ['install', '--quiet', '--no-compile', '-r', requirements]);
  };
  await withLock('onnx-python', install, () => {});
  return path.join(venv, 'bin/python');
}

/** Writes the files of a model, and returns the path of model.onnx. */
export async function writeFiles(folder: string, files: readonly ModelFile[]): Promise<string> {
  for (const { name, content } of files) await defaultStorage.write(path.join(folder, name), content);
  return path.join(folder, 'model.onnx');
}

/** Checks each file, and runs it on each of its batches in ONNX Runtime. */
export async function runOnnx(requests: readonly { file: string; batches: Values[][] }[]): Promise<Run[]> {
  // JSON has no NaN or Infinity.
  const asText = (key: string, value: unknown) => (key === 'values' ? Array.from(value as number[], String) : value);
  const options = { input: JSON.stringify(requests, asText), encoding: 'utf8', maxBuffer: 2 ** 29 } as const;
  return JSON.parse(execFileSync(await onnxPython(), [path.join(import.meta.dirname, 'run.py')], options)) as Run[];
}

/** Says how a run differs from the expected outputs of each batch, by more than 1e-4 of their size. */
export function differenceOf({ error, batches }: Run, expected: readonly Values[][]): string | undefined {
  if (error !== undefined) return error;
  assert.deepEqual(
    batches.map(({ length }) => length),
    expected.map(({ length }) => length),
  );
  for (const [at, { shape, values }] of expected.flat().entries()) {
    const actual = batches.flat()[at]!;
    if (actual.shape.join() !== shape.join()) return `the shape is ${actual.shape.join()}, and not ${shape.join()}`;
    const wanted = Array.from(values);
    const size = wanted.filter(Number.isFinite).reduce((largest, value) => Math.max(largest, Math.abs(value)), 1e-3);
    const got = actual.values.map((text) => Number(text.replace('inf', 'Infinity')));
    const wrong = wanted.findIndex(
      (value, index) => !Object.is(value, got[index]) && !(Math.abs(value - got[index]!) <= 1e-4 * size),
    );
    if (wrong >= 0) return `value ${wrong} is ${got[wrong]}, and not ${wanted[wrong]}`;
  }
  return undefined;
}
