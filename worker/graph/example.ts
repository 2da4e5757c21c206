import type { Batch, BatchData, DatasetInfo } from '../program/define.ts';
import { isPixels, normalized, type Preprocessing } from '../program/pixels.ts';
import type { Feed } from './graph.ts';
import type { ModelMetadata } from './saved-model.ts';

/** An example batch, used to infer the dtype and length of y and whether there are sample weights. */
export interface Example extends Batch {
  /** True for a `tf.data` element. Its sample count may differ from the batch size and is inferred from x. */
  isElement?: boolean;
  /** Explicit sample count, for an example whose x was dropped by the data thread. */
  samples?: number;
  metadata?: ModelMetadata;
}

/** Moves the preprocessing of a batch's images to `metadata`, since arrays lose their properties between threads. */
export function exampleOf(batch: Batch, { classes, metadata: dataset }: DatasetInfo): Example {
  const inputs: [string, Preprocessing][] = [];
  let hasImages = false;
  // A null y is reported when the batch is checked.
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
  // Wrong lengths are reported when the first batch is checked.
  if (!Number.isInteger(exampleSamples) || exampleSamples === 0) return example;
  return mapBatch(example, (array, { part }) => {
    const length = part === 'x' ? 0 : (array.length / exampleSamples) * samples;
    return array instanceof Int32Array ? new Int32Array(length) : new Float32Array(length);
  });
}

/** Maps every array of a batch and preserves its structure. */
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
