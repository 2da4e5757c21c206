import { ProgramError, quotationOf } from '../errors/program-error.ts';
import type { Batch, BatchData, Dataset, TfDataset } from '../program/define.ts';
import { rejectUnknownKeys } from './samples.ts';

/** Detects a `tf.data` dataset by duck typing, since it may come from any copy of TensorFlow.js. */
export function isTfDataset(dataset: Dataset): dataset is TfDataset {
  const { iterator, batch } = (dataset ?? {}) as Partial<TfDataset>;
  return typeof iterator === 'function' && typeof batch === 'function';
}

/** Yields each element of a dataset as one batch. Throws {@link ProgramError} if an element is not numeric. */
export async function* tfDataBatches(dataset: TfDataset): AsyncGenerator<Batch, void, undefined> {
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
    throw new ProgramError(
      'badBatch',
      `elements of a dataset must be { xs, ys }, but one is not${quotationOf(element)}`,
    );
  }
  rejectUnknownKeys('an element of the dataset', element as object, ['xs', 'ys', 'x', 'y', 'sampleWeight']);
  return {
    x: arraysOf('xs', x),
    ...(y !== undefined && { y: arraysOf('ys', isListOfArrays(y) ? Object.fromEntries(y.entries()) : y) }),
    ...(sampleWeight !== undefined && { sampleWeight: Float32Array.from(arrayOf('sampleWeight', sampleWeight)) }),
  };
}

/** Whether `y` is a list of targets, one per model output. A plain or nested list of numbers counts as one target. */
const isListOfArrays = (y: unknown): y is unknown[] =>
  Array.isArray(y) && y.length > 0 && y.every((each) => isTensor(each) || ArrayBuffer.isView(each));

function arraysOf(name: string, value: unknown): Batch['x'] {
  if (typeof value !== 'object' || value === null || Array.isArray(value)) return arrayOf(name, value);
  if (ArrayBuffer.isView(value) || isTensor(value)) return arrayOf(name, value);
  const columns = Object.entries(value);
  // An object of scalars is a row from tf.data.csv. Its columns become the features of a single input.
  if (columns.every(([, cell]) => typeof cell !== 'object')) {
    return Float32Array.from(columns, ([column, cell]) => numberOf(`${name}.${column}`, cell));
  }
  return Object.fromEntries(columns.map(([key, each]) => [key, arrayOf(`${name}.${key}`, each)]));
}

function arrayOf(name: string, value: unknown): BatchData {
  if (isTensor(value)) {
    const numbers = value.dtype === 'string' ? ['a string tensor'] : value.dataSync();
    value.dispose();
    return arrayOf(name, numbers);
  }
  // The shuffle buffer keeps the sample, and the program may refill the array.
  if (value instanceof Float32Array || value instanceof Int32Array) return value.slice();
  if (value instanceof Float64Array) return Float32Array.from(value);
  if (ArrayBuffer.isView(value)) return Int32Array.from(value as Uint8Array);
  const numbers: unknown[] = Array.isArray(value) ? value.flat(Number.POSITIVE_INFINITY) : [value];
  if (numbers.some(isTensor)) {
    const problem = `${name} is a list of tensors; use an object keyed by the names of the model's layers`;
    throw new ProgramError('badBatch', problem);
  }
  return Float32Array.from(numbers, (each) => numberOf(name, each));
}

function numberOf(name: string, value: unknown): number {
  if (typeof value === 'number' || typeof value === 'boolean') return Number(value);
  const problem = `${name} of a dataset element must be numeric, but has the type ${typeof value}${quotationOf(value)}; convert it with dataset.map`;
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
