import type { Batch, BatchData, DatasetInfo } from '../program/define.ts';
import { isPixels, normalized, type Preprocessing } from '../program/pixels.ts';
import type { Feed } from './graph.ts';
import type { ModelMetadata } from './saved-model.ts';

/** The lengths of some rows, picked at random, that a built-in program pads to `sequenceLength` for an encoder. */
export interface RowLengths {
  lengths: readonly number[];
  sequenceLength: number;
}

/** An example batch, used to infer the dtype and length of y and whether there are sample weights. */
export interface Example extends Batch {
  /** True if the example may have any number of samples, as an element of a `tf.data` dataset does. */
  isElement?: boolean;
  /**
   * The number of samples in the example. If unset, the number is derived from the length of `x`. This field is needed
   * because the data-loading thread may remove the values of `x` from the example.
   */
  samples?: number;
  metadata?: ModelMetadata;
  /** Set if passes may pack the rows. */
  rowLengths?: RowLengths | undefined;
}

/**
 * Converts a batch to an example. The `preprocessing` property of each image array is copied to `metadata`, because a
 * typed array loses its properties when it is sent to another thread.
 */
export function exampleOf(batch: Batch, { classes, metadata: dataset }: DatasetInfo): Example {
  const inputs: [string, Preprocessing][] = [];
  let hasImages = false;
  // Do not throw if `y` is null. The batch is validated later, and that validation reports the error.
  const converted = mapBatch({ ...batch, ...(batch.y === null && { y: {} }) }, (array, { part, name }) => {
    if (!isPixels(array)) return array;
    hasImages = true;
    if (part !== 'x') return normalized(array);
    inputs.push([name, array.preprocessing]);
    return array;
  });
  const metadata = {
    ...(classes && { classes }),
    ...(dataset && { dataset }),
    ...(inputs.length > 0 && { preprocessing: Object.fromEntries(inputs) }),
  };
  return { ...(hasImages ? converted : batch), ...(Object.keys(metadata).length > 0 && { metadata }) };
}

/** Resizes the example to `samples` samples. `perSample` is the element count of one sample in the first input. */
export function resizeExample(example: Example, inputName: string, perSample: number, samples: number): Batch {
  if (example.isElement !== true) return example;
  const x = ArrayBuffer.isView(example.x) ? example.x : example.x[inputName];
  const exampleSamples = example.samples ?? (x?.length ?? 0) / perSample;
  // If the length is invalid, leave the example unchanged. The validation of the first batch reports the error.
  if (!Number.isInteger(exampleSamples) || exampleSamples === 0) return example;
  return mapBatch(example, (array, { part }) => {
    const length = part === 'x' ? 0 : (array.length / exampleSamples) * samples;
    return array instanceof Int32Array ? new Int32Array(length) : new Float32Array(length);
  });
}

export function mapBatch({ x, y, sampleWeight }: Batch, change: (array: BatchData, key: FeedKey) => BatchData): Batch {
  const changed = (part: FeedKey['part'], data: NonNullable<Batch['y']>) =>
    ArrayBuffer.isView(data)
      ? change(data, { part, name: part })
      : Object.fromEntries(Object.entries(data).map(([name, array]) => [name, change(array, { part, name })]));
  return {
    x: changed('x', x),
    ...(y !== undefined && { y: changed('y', y) }),
    ...(sampleWeight !== undefined && { sampleWeight: changed('sampleWeight', sampleWeight) as Float32Array }),
  };
}

export type FeedKey = Pick<Feed, 'part' | 'name'>;
