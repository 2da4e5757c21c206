import type { Bucket } from '../../communication/types.ts';
import { type Graph, inputsOf, type ValueId } from '../../graph/graph.ts';
import type { Action } from '../../memory/event.ts';
import { submissions, waits } from './gradient-buffers.ts';
import { isMatrix } from './mixed-precision.ts';
import type { Outliner } from './outline.ts';
import { SegmentBuilder } from './segment-builder.ts';
import { ShardCopies, type ShardedBuffer } from './sharded-buffer.ts';

/** A weight of which a rank keeps only its `shard`. The whole tensor exists from an all-gather to its last use. */
export interface ShardedWeight {
  name: string;
  shape: readonly number[];
  layer: number;
  shard: ValueId;
}

/** How a step gathers its weights. Validation repeats the all-gathers of its forward pass. */
export interface WeightGathers {
  /** Each sharded weight is in one of them. */
  buffers: readonly ShardedBuffer<ShardedWeight>[];
  shardIndex: ValueId;
  /** Those of the training graph. */
  values: Graph['values'];
  /** The number of all-gathers in flight. Buffers that are this far apart share their memory. */
  prefetch: number;
  forwardSegments: number | undefined;
}

export interface AllGather {
  /** The first segment that needs the result. */
  neededBy: number;
  /** Fills this rank's row of the buffer, and submits it. */
  start: readonly Action[];
  /** Awaits the buffer and copies it out, after which its memory is free. */
  finish: readonly Action[];
}

/**
 * The weights that `Hybrid` and `Full` shard: matrices and filters, whether trained, frozen or packed in NF4. Other
 * vectors are too small to matter and are computed with in float32, and a constraint needs its whole tensor.
 */
export function shardableWeights({ variables, constants, values, nodes }: Graph): Set<string> {
  const packed = new Set(nodes.filter(({ kernel }) => kernel === 'DequantizeNf4').flatMap(inputsOf));
  const trained = variables.filter(({ kind, constraint }) => kind === 'trained' && constraint === undefined);
  const frozen = constants.flatMap(({ value, weight }) => (weight === undefined ? [] : [{ value, name: weight }]));
  const large = [...trained, ...frozen].filter(({ value }) => isMatrix(values[value]!) || packed.has(value));
  return new Set(large.map(({ name }) => name));
}

/** The actions before each of the segments 0 to `last`. All-gathers run in the given order, `prefetch` at a time. */
export function scheduleGathers(gathers: readonly AllGather[], prefetch: number, last: number): Action[][] {
  const before = Array.from({ length: last + 1 }, (): Action[] => []);
  before[0]!.push(...gathers.slice(0, prefetch).flatMap(({ start }) => start));
  gathers.forEach(({ finish }, at) => {
    const segment = Math.min(last, ...gathers.slice(at).map(({ neededBy }) => neededBy));
    before[segment]!.push(...finish, ...(gathers[at + prefetch]?.start ?? []));
  });
  return before;
}

/** Defines those weights of `buffer` that the outliner's graph has. */
export function gatherWeights(
  outliner: Outliner,
  buffer: ShardedBuffer<ShardedWeight>,
  shardIndex: ValueId,
  neededBy: number,
): AllGather {
  const { layer, shards } = buffer.bucket;
  const open = () => new ShardCopies(new SegmentBuilder(outliner.step), shards, shardIndex);
  const [copyIn, copyOut] = [open(), open()];
  copyIn.writeShards(buffer, ({ shard }) => copyIn.segment.use(shard));
  const { saved } = copyOut.segment;
  for (const [{ name }, tensor] of copyOut.read(buffer)) {
    const value = outliner.sharded.get(name);
    if (value !== undefined) saved.set(value, tensor);
  }
  const place = { role: 'copy', layer } as const;
  const copies = saved.size === 0 ? [] : [outliner.addNode(copyOut.segment, place, [...saved.keys()])];
  return {
    neededBy,
    start: [outliner.addNode(copyIn.segment, place), ...submissions(collectiveOf(buffer))],
    finish: [...waits(collectiveOf(buffer), true), ...copies],
  };
}

export function collectiveOf({ value, bucket }: Pick<ShardedBuffer<unknown>, 'value'> & { bucket: Bucket }) {
  return { value, buckets: [{ bucket, first: 0 }] };
}

/**
 * The all-gathers of a training step's forward pass, for another graph with the same weights.
 * @returns also the training graph's value for each value that the other graph borrows from it
 */
export function repeatGathers(
  outliner: Outliner,
  segments: readonly SegmentBuilder[],
  { buffers, shardIndex, values: trained }: WeightGathers,
): { gathers: AllGather[]; borrowed: Map<ValueId, ValueId> } {
  const borrowed = new Map<ValueId, ValueId>();
  const borrow = (id: ValueId) => {
    const { shape, storage, dtype } = trained[id]!;
    const value = outliner.step.add({ shape, type: storage! }, dtype);
    borrowed.set(value, id);
    return value;
  };
  const index = borrow(shardIndex);
  const gathers = buffers.map(({ value, bucket, members }) => {
    const weights = members.map((each) => ({ ...each, member: { ...each.member, shard: borrow(each.member.shard) } }));
    const values = members.flatMap(({ member }) => outliner.sharded.get(member.name) ?? []);
    return gatherWeights(
      outliner,
      { value: borrow(value), bucket, members: weights },
      index,
      firstUse(segments, values),
    );
  });
  return { gathers, borrowed };
}

/** The first segment from `from` on that reads one of the values, or infinity. */
export function firstUse(segments: readonly SegmentBuilder[], values: readonly ValueId[], from = 0): number {
  const found = segments.findIndex(({ parameters }, at) => at >= from && values.some((id) => parameters.has(id)));
  return found === -1 ? Infinity : found;
}
