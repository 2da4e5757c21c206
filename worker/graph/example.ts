import type { Batch, BatchData } from '../program/define.ts';
import type { Feed } from './graph.ts';

/** A batch that shows the type and length of y, and whether samples have weights. */
export interface Example extends Batch {
  /** True if the number of samples may differ from that of the training's batches. The length of x tells it. */
  isElement?: boolean;
  /** How many samples it has, where x cannot tell: the thread that reads the data keeps that of a batch. */
  samples?: number;
}

/** The example as a batch of `samples` samples. `perSample` is the number of elements that a sample has in the model's first input. */
export function wholeExample(example: Example, inputName: string, perSample: number, samples: number): Batch {
  if (example.isElement !== true) return example;
  const x = ArrayBuffer.isView(example.x) ? example.x : example.x[inputName];
  const own = example.samples ?? (x?.length ?? 0) / perSample;
  // Wrong lengths are reported when the first batch is checked.
  if (!Number.isInteger(own) || own === 0) return example;
  return withArrays(example, (array, { part }) => {
    const length = part === 'x' ? 0 : (array.length / own) * samples;
    return array instanceof Int32Array ? new Int32Array(length) : new Float32Array(length);
  });
}

/** A batch of the same form with other arrays. */
export function withArrays(
  { x, y, sampleWeight }: Batch,
  change: (array: BatchData, place: Place) => BatchData,
): Batch {
  const changed = (part: Place['part'], data: Batch['x']) =>
    ArrayBuffer.isView(data)
      ? change(data, { part, name: part })
      : Object.fromEntries(Object.entries(data).map(([name, array]) => [name, change(array, { part, name })]));
  return {
    x: changed('x', x),
    ...(y !== undefined && { y: changed('y', y) }),
    ...(sampleWeight !== undefined && { sampleWeight: changed('sampleWeight', sampleWeight) as Float32Array }),
  };
}

export type Place = Pick<Feed, 'part' | 'name'>;
