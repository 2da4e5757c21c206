import { type Sharding, shardBuckets, shardingOf } from '../../communication/schedule/sharding.ts';
import type { Bucket } from '../../communication/types.ts';
import type { Resident, ValueId, Variable } from '../../graph/graph.ts';
import type { Action } from '../../memory/event.ts';
import { type DeferredUpdate, type GradientBuffer, submissions, waits } from './gradient-buffers.ts';
import type { Outliner } from './outline.ts';
import { type LocalId, SegmentBuilder } from './segment-builder.ts';
import { ShardLayout } from './shard-layout.ts';
import { fill, type WeightUpdates } from './weight-updates.ts';

const scalar = { shape: [], type: 'f32' } as const;

/** The segments of a sharded optimizer step (ADR 30). Their order is that of memory/sharded-actions.ts. */
export class ShardedUpdates {
  readonly buckets: readonly Bucket[];
  readonly residents: Resident[];
  readonly #outliner: Outliner;
  readonly #updates: WeightUpdates;
  readonly #buffers: readonly GradientBuffer[];
  readonly #sharding: Sharding;
  readonly #shardIndex: ValueId;
  /** Holds the squared gradient norms, by variable index. */
  readonly #norms: GradientBuffer | undefined;

  constructor(outliner: Outliner, updates: WeightUpdates, buffers: readonly GradientBuffer[]) {
    const { step, source } = outliner;
    const reduceScatters = buffers.flatMap(({ buckets }) => buckets.map(({ bucket }) => bucket));
    this.#outliner = outliner;
    this.#updates = updates;
    this.#buffers = buffers;
    this.buckets = shardBuckets(reduceScatters, updates.needsNorms ? source.variables.length : 0);
    this.#sharding = shardingOf(this.buckets) as Sharding;
    this.#shardIndex = step.add({ shape: [], type: 'i32' }, 'int32');
    this.residents = [{ kind: 'shardIndex', value: this.#shardIndex }];
    const bucket = this.buckets[this.#sharding.norms ?? -1];
    if (bucket === undefined) return;
    const value = step.add({ shape: [bucket.elements], type: 'f32' });
    this.#norms = { value, segment: 0, members: [], buckets: [{ bucket, first: 0 }] };
    this.residents.push({ kind: 'gradients', value });
  }

  packGradients(segment: SegmentBuilder, buffer: GradientBuffer): void {
    this.#layout(buffer, segment).write(({ localGradient }) => segment.use(localGradient));
  }

  /** The update of all shards, followed by the end of each buffer's all-gather. */
  deferred(): DeferredUpdate[] {
    const valuesOf = ({ members }: GradientBuffer) => members.map(({ variable }) => variable.value);
    const clipping = this.#norms === undefined ? [] : this.#reduceNorms(this.#norms);
    const updates = this.#buffers.flatMap((buffer) => [
      ...(this.#norms === undefined ? waits(buffer) : []),
      this.#updateShards(buffer),
      ...submissions(this.#allGather(buffer), true),
    ]);
    const gathers = this.#buffers.map((buffer) => {
      const layout = this.#layout(buffer);
      for (const { variable } of buffer.members)
        this.#updates.applyGathered(layout.segment, variable, layout.read(variable));
      return {
        variables: valuesOf(buffer),
        actions: [...waits(this.#allGather(buffer)), this.#run(layout.segment, buffer)],
      };
    });
    return [{ variables: this.#buffers.flatMap(valuesOf), actions: [...clipping, ...updates] }, ...gathers];
  }

  /** All-gathers one optimizer slot, and reads it for each trainable variable in the order of the buckets. */
  gatherSlot(slot: number): Action[] {
    const { step } = this.#outliner;
    const buffers = this.#buffers.filter((buffer) => trainedOf(buffer).length > 0);
    const sends = buffers.flatMap((buffer) => {
      const layout = this.#layout(buffer);
      layout.writeShards((variable) => {
        const shard = this.#updates.slotsOf(variable)[slot];
        return shard === undefined ? fill(layout.segment, [layout.columnsOf(variable)], 0) : layout.segment.use(shard);
      });
      return [this.#run(layout.segment, buffer), ...submissions(this.#allGather(buffer))];
    });
    const reads = buffers.flatMap((buffer) => {
      const layout = this.#layout(buffer);
      for (const variable of trainedOf(buffer))
        layout.segment.saved.set(step.add({ shape: variable.shape, type: 'f32' }), layout.read(variable));
      return [
        ...waits(this.#allGather(buffer)),
        this.#run(layout.segment, buffer),
        ...layout.segment.saved.keys().map((value): Action => ({ kind: 'read', value })),
      ];
    });
    return [...sends, ...reads];
  }

  #reduceNorms(norms: GradientBuffer): Action[] {
    const segment = new SegmentBuilder(this.#outliner.step);
    const zero = fill(segment, [], 0);
    const tensors = this.#outliner.source.variables.map(() => zero);
    for (const buffer of this.#buffers) {
      const layout = this.#layout(buffer, segment);
      for (const variable of trainedOf(buffer))
        tensors[variable.index] = segment.call('SquaredNorm', { tensors: [layout.readShard(variable)] }, scalar);
    }
    segment.assign(norms.value, segment.call('Pack', { tensors }, { ...scalar, shape: [tensors.length] }, { axis: 0 }));
    return [...this.#buffers.flatMap(waits), this.#run(segment, norms), ...submissions(norms, true), ...waits(norms)];
  }

  #updateShards(buffer: GradientBuffer): Action {
    const layout = this.#layout(buffer);
    const { segment } = layout;
    layout.writeShards((variable) => {
      const gradient = layout.readShard(variable);
      if (variable.kind !== 'trained') return gradient;
      const weights = layout.shardOf(segment.use(variable.value));
      return this.#updates.optimize(segment, variable, {
        weights,
        gradient,
        squaredNorm: this.#normOf(segment, variable),
      });
    });
    return this.#run(segment, buffer);
  }

  #normOf(segment: SegmentBuilder, { index }: Variable): LocalId | undefined {
    if (this.#norms === undefined) return undefined;
    const x = segment.use(this.#norms.value);
    return this.#updates.needsGlobalNorm
      ? segment.call('Sum', { x }, scalar, { axis: [0] })
      : segment.call('Slice', { x }, scalar, { begin: [index], size: [1] });
  }

  /** The same buffer with the buckets of its all-gather. */
  #allGather(buffer: GradientBuffer): GradientBuffer {
    const buckets = buffer.buckets.map(({ bucket, first }) => {
      return { bucket: this.buckets[this.#sharding.allGatherOf(bucket.id)] as Bucket, first };
    });
    return { ...buffer, buckets };
  }

  #layout(buffer: GradientBuffer, segment = new SegmentBuilder(this.#outliner.step)): ShardLayout {
    return new ShardLayout(segment, buffer, this.#sharding.shards, this.#shardIndex);
  }

  #run(segment: SegmentBuilder, { buckets }: GradientBuffer): Action {
    const place = { role: 'update', layer: buckets[0]?.bucket.layer ?? 1 } as const;
    return this.#outliner.addNode(segment, place, [...segment.saved.keys()]);
  }
}

function trainedOf({ members }: GradientBuffer): Variable[] {
  return members.map(({ variable }) => variable).filter(({ kind }) => kind === 'trained');
}
