import type { Batch, BatchData, Dataset, TfDataset } from '../program/define.ts';
import { ProgramError, textOf } from '../program/program-error.ts';
import { refuseOthers } from './samples.ts';

/** Whether a program's `data` returned a dataset of `tf.data`, of any copy of TensorFlow.js. */
export function isTfDataset(made: Dataset): made is TfDataset {
  const { iterator, batch } = (made ?? {}) as Partial<TfDataset>;
  return typeof iterator === 'function' && typeof batch === 'function';
}

/** One pass over the elements of a dataset, as batches of any sizes. Throws {@link ProgramError} if an element has no numbers. */
export async function* elementsOf(dataset: TfDataset): AsyncGenerator<Batch, void, undefined> {
  const iterator = await dataset.iterator();
  for (;;) {
    const next = await iterator.next();
    if (next.done === true) return;
    yield batchOf(next.value);
  }
}

function batchOf(element: unknown): Batch {
  const { xs, ys, x = xs, y = ys, sampleWeight } = (element ?? {}) as Readonly<Record<string, unknown>>;
  if (x === undefined) {
    throw new ProgramError('badBatch', `elements of a dataset must be { xs, ys }, not ${textOf(element)}`);
  }
  refuseOthers('an element of the dataset', element as object, ['xs', 'ys', 'x', 'y', 'sampleWeight']);
  return {
    x: arraysOf('xs', x),
    ...(y !== undefined && { y: arraysOf('ys', y) }),
    ...(sampleWeight !== undefined && { sampleWeight: Float32Array.from(arrayOf('sampleWeight', sampleWeight)) }),
  };
}

function arraysOf(name: string, value: unknown): Batch['x'] {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return arrayOf(name, value);
  if (ArrayBuffer.isView(value) || isTensor(value)) return arrayOf(name, value);
  const columns = Object.entries(value);
  // A row of a table, as tf.data.csv gives it: its columns are the numbers of one input.
  if (columns.every(([, cell]) => typeof cell !== 'object')) {
    return Float32Array.from(columns, ([column, cell]) => numberOf(`${name}.${column}`, cell));
  }
  return Object.fromEntries(columns.map(([key, each]) => [key, arrayOf(`${name}.${key}`, each)]));
}

function arrayOf(name: string, value: unknown): BatchData {
  if (isTensor(value)) {
    const numbers = value.dtype === 'string' ? ['a tensor of text'] : value.dataSync();
    value.dispose();
    return arrayOf(name, numbers);
  }
  if (value instanceof Float32Array || value instanceof Int32Array) return value;
  if (value instanceof Float64Array) return Float32Array.from(value);
  if (ArrayBuffer.isView(value)) return Int32Array.from(value as Uint8Array);
  const numbers: unknown[] = Array.isArray(value) ? value.flat(Number.POSITIVE_INFINITY) : [value];
  if (numbers.some(isTensor)) {
    const problem = `${name} is a list of tensors; make it an object that has them by the names of the model's layers`;
    throw new ProgramError('badBatch', problem);
  }
  return Float32Array.from(numbers, (each) => numberOf(name, each));
}

function numberOf(name: string, value: unknown): number {
  if (typeof value === 'number' || typeof value === 'boolean') return Number(value);
  const problem = `${name} of an element of the dataset has ${textOf(value)} where a number is needed; turn it into one with dataset.map`;
  throw new ProgramError('badBatch', problem);
}

interface AnyTensor {
  dtype: string;
  dataSync(): Float32Array | Int32Array | Uint8Array;
  dispose(): void;
}

function isTensor(value: unknown): value is AnyTensor {
  const { dataSync, dispose } = (value ?? {}) as Partial<AnyTensor>;
  return typeof dataSync === 'function' && typeof dispose === 'function';
}
