import type { Bucket } from '../../communication/types.ts';
import { elementBytes } from '../../engine/computation.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { Resident, ValueId, Variable } from '../../graph/graph.ts';
import type { Action } from '../../memory/event.ts';
import type { LocalId, SegmentBuilder } from './segment-builder.ts';
import type { StepValues } from './step-values.ts';

/** A persistent flat tensor that holds gradients from one segment of the backward pass. It is all-reduced in place. */
export interface GradientBuffer {
  value: ValueId;
  segment: number;
  /** `offset` and `length` are in elements. */
  members: readonly { variable: Variable; offset: number; length: number }[];
  /** Consecutive ranges of the buffer, each starting at element `first`. */
  buckets: readonly { bucket: Bucket; first: number }[];
}

export interface GradientBufferOptions {
  gradientType: 'f32' | 'bf16';
  /** A multiple of 64. */
  maxBucketBytes: number;
}

/** Reduces the gradients across ranks, and applies the reduced gradients to the weights. */
export interface GradientExchange<Segment = SegmentBuilder> {
  readonly buckets: readonly Bucket[];
  readonly residents: readonly Resident[];
  /** Whether a step's gradients are applied only during the next step. */
  readonly isDeferred: boolean;
  /** Holds the relative error of gradient quantization. Undefined without quantization. */
  readonly roundingError?: ValueId | undefined;
  /** Reads this rank's reduced gradients, as vectors. */
  reducedGradients(segment: Segment): LocalId[];
  /** Makes the segments output their gradients. Returns the new outputs and the actions to run after each segment. */
  send(segments: readonly SegmentBuilder[], accumulates: boolean): { after: Action[][]; outputs: ValueId[] };
  /**
   * Returns the actions to run before each segment. These actions receive and apply the previous step's gradients.
   * Weight updates are compiled apart from the segments, so that they can also run on their own before a checkpoint.
   * @param segments in the order of execution, in which a replayed segment occurs twice
   */
  receive(segments: readonly SegmentBuilder[]): Action[][];
}

/**
 * Plans one buffer for each backward segment and element type. The buffers are sorted by how soon the next forward pass
 * needs their weights. Moving averages, such as batch norm statistics, are always all-reduced in f32. If a gradient
 * fills a whole bucket, it gets its own buffer. The gradient's kernel can then write directly to that buffer.
 */
export function planGradientBuffers(
  step: StepValues,
  variables: readonly Variable[],
  segmentOf: (variable: Variable) => number,
  { gradientType, maxBucketBytes }: GradientBufferOptions,
): GradientBuffer[] {
  const typeOf = ({ kind }: Variable) => (kind === 'trained' ? gradientType : 'f32');
  const ordered = variables.filter(({ kind }) => kind !== 'accumulated').sort((a, b) => segmentOf(b) - segmentOf(a));
  const fillsBucket = (each: Variable) => elementsOf(each.shape) * elementBytes[typeOf(each)] >= maxBucketBytes;
  const groups = Map.groupBy(ordered, (each) => (fillsBucket(each) ? each : `${segmentOf(each)} ${typeOf(each)}`));
  let id = 0;
  return [...groups.values()].map((group) => {
    const type = typeOf(group[0] as Variable);
    const segment = segmentOf(group[0] as Variable);
    const layer = Math.min(...ordered.filter((each) => segmentOf(each) <= segment).map((each) => each.layer));
    let total = 0;
    const members = group.map((variable) => {
      const offset = total;
      const length = elementsOf(variable.shape);
      total += length;
      return { variable, offset, length };
    });
    const size = maxBucketBytes / elementBytes[type];
    const buckets = Array.from({ length: Math.ceil(total / size) }, (_, at) => {
      const first = at * size;
      const elements = Math.min(size, total - at * size);
      const parts = partsOf(members, first, first + elements);
      const bucket = { id: id++, layer, elements, parts, ...(type === 'bf16' && { elementBytes: 2 }) };
      return { first, bucket };
    });
    const shape = [buckets.reduce((sum, { bucket }) => sum + bucket.elements, 0)];
    return { value: step.add({ shape, type }), segment, members, buckets };
  });
}

function partsOf(members: GradientBuffer['members'], start: number, end: number): Bucket['parts'] {
  return members.flatMap(({ variable, offset, length }) => {
    const from = Math.max(start, offset);
    const to = Math.min(end, offset + length);
    return from < to
      ? [{ variable: variable.index, first: from - offset, offset: from - start, length: to - from }]
      : [];
  });
}

export function submissions(
  { value, buckets }: Pick<GradientBuffer, 'value' | 'buckets'>,
  isDeferred = false,
): Action[] {
  return buckets.flatMap(({ bucket: { id, elements }, first }): Action[] => [
    { kind: 'markReady', value, first, bucket: id, offset: 0, length: elements, ...(isDeferred && { isDeferred }) },
    { kind: 'submit', bucket: id, ...(isDeferred && { isDeferred }) },
  ]);
}

/** Returns the actions that wait for a buffer's collectives, so that later segments can read the results. */
export function waits({ value, buckets }: Pick<GradientBuffer, 'value' | 'buckets'>, isCurrent = false): Action[] {
  const ids = buckets.map(({ bucket }) => bucket.id);
  const when = isCurrent ? { isCurrent } : {};
  return [
    ...ids.map((bucket): Action => ({ kind: 'await', bucket, ...when })),
    { kind: 'copyBack', value, buckets: ids, ...when },
  ];
}

/** Writes the gradients to their buffer. If the buffer is bfloat16, the gradients are rounded. */
export function packGradients(
  segment: SegmentBuilder,
  { value, members }: GradientBuffer,
  gradientOf: (variable: Variable) => LocalId,
): void {
  const buffer = segment.typeOf(segment.use(value));
  const tensors = members.map(({ variable }) => {
    const shape = [elementsOf(variable.shape)];
    return segment.call('Reshape', { x: gradientOf(variable) }, { ...buffer, shape }, { shape });
  });
  segment.assign(value, segment.call('Concat', { tensors }, buffer, { axis: 0 }));
}

export function unpackGradients(segment: SegmentBuilder, { value, members }: GradientBuffer): [Variable, LocalId][] {
  return members.map(({ variable, offset }) => {
    const { shape } = variable;
    const range = { begin: [offset], size: [elementsOf(shape)] };
    return [variable, segment.call('Slice', { x: segment.use(value) }, { shape, type: 'f32' }, range)];
  });
}
