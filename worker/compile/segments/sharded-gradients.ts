import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { QuantizedBits } from '../../engine/block-quantization.ts';
import type { ValueId, Variable } from '../../graph/graph.ts';
import type { Action } from '../../memory/event.ts';
import type { GradientExchange } from './gradient-buffers.ts';
import type { Outliner } from './outline.ts';
import { QuantizedRows } from './quantized-rows.ts';
import { fill, type LocalId, type SegmentBuilder } from './segment-builder.ts';
import {
  type Axis,
  layOut,
  type Packing,
  ShardCopies,
  type ShardedBuffer,
  type ShardedBuffers,
  submit,
  wait,
} from './sharded-buffer.ts';

/*
 * Sends each shard of a gradient to the rank that owns the shard. The backward pass runs in segments, so that each
 * collective can overlap with the computation of the next segment. If there are several pods with several ranks each,
 * the gradients of segment s pass through these stages:
 *
 * | after segment | the stage awaits       | and then                                                        |
 * | ------------- | ---------------------- | --------------------------------------------------------------- |
 * | s             |                        | packs the gradients, and reduce-scatters them within the pod    |
 * | s + 1         | that reduce-scatter    | accumulates its row. The last micro-batch sends it between pods |
 * | the next step | the sums between pods  | clips and applies them. See sharded-step.ts                     |
 *
 * With `Full` sharding, every micro-batch is reduce-scattered between pods, and is accumulated only after that.
 * With quantization, an all-to-all replaces the reduce-scatter between pods. Each rank then sums the rows it receives.
 */

export interface ShardingOptions {
  kind: Exclude<ShardingKind, 'None'>;
  worldSize: number;
  ranksPerPod: number;
  /** The type in which gradients are sent between pods. Sums within a pod and over micro-batches are in f32. */
  gradientType: 'f32' | 'bf16';
  /**
   * If set, gradients and weight updates are quantized, and `gradientType` is ignored. Quantization requires several
   * pods, and cannot be combined with `Full` sharding.
   */
  quantizedBits?: QuantizedBits | undefined;
  /**
   * The fraction of segments that free their weights after the forward pass, like FSDP's `reshard_after_forward`. The
   * backward pass all-gathers those weights again. For example, 0.5 selects the first half of the segments.
   */
  regathered: number;
  hasMicroBatches: boolean;
}

/**
 * The variables whose gradients become final in the same segment of the backward pass. Moving averages, such as batch
 * norm statistics, never share a group with trained variables.
 */
interface GradientGroup {
  packing: Packing<Variable>;
  segment: number;
  layer: number;
  /** The buffers that are reduce-scattered in every micro-batch. */
  perMicroBatch: readonly ShardedBuffer[];
  /** Sums the results of `perMicroBatch` in f32. Undefined if only the last micro-batch contributes. */
  accumulator: ValueId | undefined;
  /** The buffer that receives the sum over all micro-batches. It may be the same buffer as `accumulator`. */
  total: ValueId;
  /** The buffer that is sent between pods once per optimizer update. It holds `total`. */
  perUpdate: ShardedBuffer | undefined;
  /** Set if the total is quantized. `perUpdate` is then an all-to-all. */
  quantized: QuantizedRows<Variable> | undefined;
}

export class ShardedGradients {
  /** In the order of the backward pass. */
  readonly groups: readonly GradientGroup[];
  /** This rank's latest quantization error: ‖rounding errors‖ / ‖gradients‖. Undefined without quantization. */
  readonly roundingError: ValueId | undefined;
  readonly #outliner: Outliner;
  readonly #buffers: ShardedBuffers;
  readonly #options: ShardingOptions;
  readonly #placeOf = new Map<Variable, { group: GradientGroup; offset: number; length: number }>();
  /**
   * 1 if the accumulators hold the sums of earlier micro-batches, and 0 otherwise. If the flag is 0, the next
   * micro-batch overwrites the accumulators, so they never need to be zeroed.
   */
  readonly #hasSums: ValueId | undefined;
  /** The squared norms of the rounding errors and of the gradients, summed over the groups so far. */
  readonly #roundingSums: ValueId | undefined;

  constructor(outliner: Outliner, buffers: ShardedBuffers, axes: readonly Axis[], options: ShardingOptions) {
    this.#outliner = outliner;
    this.#buffers = buffers;
    this.#options = options;
    const segmentOf = (variable: Variable) => outliner.gradientSegment(variable);
    const variables = outliner.source.variables.filter(({ kind }) => kind !== 'accumulated');
    const ordered = variables.toSorted((a, b) => segmentOf(a) - segmentOf(b));
    const bySegment = Map.groupBy(ordered, (variable) => `${segmentOf(variable)} ${variable.kind}`);
    this.groups = [...bySegment.values()].map((members) => this.#planGroup(members, segmentOf(members[0]!), axes));
    for (const group of this.groups) {
      for (const { member, ...columns } of group.packing.members) this.#placeOf.set(member, { group, ...columns });
    }
    this.#hasSums = options.hasMicroBatches ? buffers.addAccumulator(1) : undefined;
    const isQuantized = this.groups.some(({ quantized }) => quantized !== undefined);
    this.#roundingSums = isQuantized ? buffers.addAccumulator(2) : undefined;
    this.roundingError = isQuantized ? buffers.addAccumulator(1, 'roundingError') : undefined;
  }

  get variables(): Variable[] {
    return [...this.#placeOf.keys()];
  }

  /**
   * See {@link GradientExchange.send}.
   * @param accumulates whether another micro-batch follows before the update
   */
  send(segments: readonly SegmentBuilder[], accumulates: boolean): ReturnType<GradientExchange['send']> {
    const { step } = this.#outliner;
    const outputs: ValueId[] = [];
    // A group without an accumulator, such as a group of moving averages, is not summed over micro-batches. Send such a
    // group only in the last micro-batch.
    const sent = this.groups.filter(({ accumulator }) => !accumulates || accumulator !== undefined);
    const timed = sent.flatMap((group) => {
      const backward = segments[group.segment]!;
      const exportGradient = ({ localGradient }: Variable) => {
        const output = step.add(step.typeOf(localGradient));
        backward.saved.set(output, backward.use(localGradient));
        outputs.push(output);
        return output;
      };
      const stages = this.#stagesOf(group, exportGradient, accumulates);
      return stages.map((actions, stage) => ({ actions, stage, afterSegment: group.segment + stage }));
    });
    const after = segments.map((): Action[] => []);
    const last = segments.length - 1;
    // Stages of several groups may be due after the same segment. Run the later stages first, because they free memory
    // that the earlier stages of the next group need.
    const ordered = timed.toSorted((a, b) => a.afterSegment - b.afterSegment || b.stage - a.stage);
    for (const { actions, afterSegment } of ordered) after[Math.min(afterSegment, last)]!.push(...actions);
    if (this.#hasSums !== undefined) {
      const copies = new ShardCopies(step);
      copies.assign(this.#hasSums, fill(copies, [1], Number(accumulates)));
      after[last]!.push(this.#outliner.addNode(copies, { role: 'copy', layer: 1 }));
    }
    return { after, outputs };
  }

  /** Awaits the collectives that the last micro-batch left in flight. */
  arrivals(): Action[] {
    return this.groups.flatMap(({ perUpdate }) => (perUpdate ? wait(perUpdate, true) : []));
  }

  /** This rank's shards of a group's reduced gradients, as one vector. Any padding in it is zero. */
  reducedRow(copies: ShardCopies, { packing, total, perUpdate, quantized }: GradientGroup): LocalId {
    if (quantized !== undefined) return copies.packShards(packing, (member) => this.reduced(copies, member), 'f32');
    return perUpdate ? copies.ownRow(copies.use(total), perUpdate.axis) : copies.use(total);
  }

  /** This rank's shard of a variable's reduced gradient, in f32. */
  reduced(copies: ShardCopies, variable: Variable): LocalId {
    const { group, offset, length } = this.#placeOf.get(variable)!;
    const { quantized, perUpdate } = group;
    const type = { shape: [length], type: 'f32' } as const;
    if (quantized === undefined)
      return copies.call('Slice', { x: this.reducedRow(copies, group) }, type, { begin: [offset], size: [length] });
    const podGradients = copies.receivedRows(perUpdate!).map((row) => quantized.decode(copies, row, variable));
    // Add in a fixed order, by pod.
    return podGradients.reduce((a, b) => copies.call('Add', { a, b }, type));
  }

  #planGroup(variables: readonly Variable[], segment: number, axes: readonly Axis[]): GradientGroup {
    const { kind, gradientType, hasMicroBatches } = this.#options;
    const packing = layOut(variables, axes);
    const layer = Math.min(...variables.map((variable) => variable.layer));
    const parts = packing.members.map(({ member, ...columns }) => ({ variable: member.index, first: 0, ...columns }));
    // Moving averages are overwritten by each micro-batch instead of summed. They are always sent in f32.
    const isTrained = variables[0]!.kind === 'trained';
    const quantized = isTrained ? this.#quantizedRowsOf(packing) : undefined;
    const buffers = axes.map((axis) => {
      const isBetweenPods = axis.level === 'betweenPods';
      if (isBetweenPods && quantized !== undefined)
        return this.#buffers.addRows(quantized.words, axis, { phase: 'all-to-all', layer, parts }, 'f32');
      const runsPerMicroBatch = !isBetweenPods || kind === 'Full';
      const region = runsPerMicroBatch ? `gradients ${isTrained}` : undefined;
      const type = isBetweenPods && isTrained ? gradientType : 'f32';
      return this.#buffers.add(packing, axis, { phase: 'reduce-scatter', layer, parts }, type, region);
    });
    // A buffer that is sent once per update has its own memory. Per-micro-batch buffers share a memory region.
    const perUpdate = buffers.find(({ bucket }) => bucket.region === undefined);
    const perMicroBatch = buffers.filter((buffer) => buffer !== perUpdate);
    const total = perUpdate?.value ?? this.#buffers.addAccumulator(packing.columns);
    const group = { packing, segment, layer, perMicroBatch, total, perUpdate, quantized };
    return { ...group, accumulator: hasMicroBatches && isTrained ? this.#accumulatorOf(group) : undefined };
  }

  /** Returns the f32 buffer that sums micro-batches. That is `total` itself, unless `total` has a lower precision. */
  #accumulatorOf({ packing, total, perUpdate, quantized }: Omit<GradientGroup, 'accumulator'>): ValueId {
    const isRounded = quantized !== undefined || this.#outliner.step.typeOf(total).type !== 'f32';
    return isRounded ? this.#buffers.addAccumulator(perUpdate!.axis.size * packing.columns) : total;
  }

  /** Returns the layout of a group's quantized gradients. Undefined if none of its gradients is quantized. */
  #quantizedRowsOf({ members }: Packing<Variable>): QuantizedRows<Variable> | undefined {
    const { quantizedBits } = this.#options;
    const fields = members.map(({ member, length }) => {
      return { member, elements: length, isQuantized: this.#outliner.sharded.has(member.name) };
    });
    if (quantizedBits === undefined || !fields.some(({ isQuantized }) => isQuantized)) return undefined;
    return new QuantizedRows(fields, quantizedBits);
  }

  /** Returns the actions of each stage of reducing a group's gradients. See the table at the top of this file. */
  #stagesOf(group: GradientGroup, exportGradient: (variable: Variable) => ValueId, accumulates: boolean): Action[][] {
    const { packing, layer, perMicroBatch, perUpdate } = group;
    return [undefined, ...perMicroBatch].map((previous, stage) => {
      const copies = new ShardCopies(this.#outliner.step);
      const next = perMicroBatch[stage];
      const gradients = previous
        ? copies.ownRow(copies.use(previous.value), previous.axis)
        : copies.pack(packing, (variable) => copies.use(exportGradient(variable)));
      if (next === undefined) this.#storeSum(copies, group, gradients, accumulates);
      else copies.assign(next.value, gradients);
      const launched = next ?? (accumulates ? undefined : perUpdate);
      const run = this.#outliner.addNode(copies, { role: 'copy', layer });
      return [...(previous ? wait(previous) : []), run, ...(launched ? submit(launched) : [])];
    });
  }

  /** Adds a micro-batch's gradients to the running sum. For the last micro-batch, stores the sum in `group.total`. */
  #storeSum(copies: ShardCopies, group: GradientGroup, gradients: LocalId, accumulates: boolean): void {
    const { accumulator, total, quantized } = group;
    const sum = accumulator === undefined ? gradients : this.#accumulate(copies, accumulator, gradients);
    if (accumulates) copies.assign(accumulator!, sum);
    else copies.assign(total, quantized === undefined ? sum : this.#quantize(copies, group, sum));
  }

  /** `hasSums ? gradients + accumulator : gradients`, in f32. */
  #accumulate(copies: ShardCopies, accumulator: ValueId, gradients: LocalId): LocalId {
    const type = this.#outliner.step.typeOf(accumulator);
    const converted = copies.call('Identity', { x: gradients }, type);
    const flagAndZero = { a: copies.use(this.#hasSums!), b: fill(copies, [1], 0) };
    const hasSums = copies.call('Greater', flagAndZero, { shape: [], type: 'i1' });
    const sum = copies.call('Add', { a: converted, b: copies.use(accumulator) }, type);
    return copies.call('Select', { condition: hasSums, t: sum, e: converted }, type);
  }

  /** Quantizes `sum`, and returns the buffer contents for the group's all-to-all. */
  #quantize(copies: ShardCopies, group: GradientGroup, sum: LocalId): LocalId {
    const pods = group.perUpdate!.axis.size;
    const matrix = copies.rows(sum, pods);
    const { encoded, roundingSums } = group.quantized!.encode(copies, pods, (variable) => {
      const { offset, length } = this.#placeOf.get(variable)!;
      return copies.columns(matrix, offset, length);
    });
    const isFirst = group === this.groups.find(({ quantized }) => quantized !== undefined);
    this.#recordRounding(copies, isFirst ? roundingSums : [copies.use(this.#roundingSums!), ...roundingSums]);
    // The all-to-all sends from the first half of the buffer and receives into the second half. Write the rows to both
    // halves, because the all-to-all does not copy a rank's own row.
    return copies.call('Concat', { tensors: [encoded, encoded] }, this.#outliner.step.typeOf(group.total), { axis: 0 });
  }

  /** @param tensors vectors `[squared rounding error, squared gradient norm]` to add up */
  #recordRounding(copies: ShardCopies, tensors: readonly LocalId[]): void {
    const scalar = { shape: [1], type: 'f32' } as const;
    const sums = copies.call('AddN', { tensors }, { shape: [2], type: 'f32' });
    const squaredError = copies.call('Slice', { x: sums }, scalar, { begin: [0], size: [1] });
    const squaredNorm = copies.call('Slice', { x: sums }, scalar, { begin: [1], size: [1] });
    const ratio = copies.call('RealDiv', { a: squaredError, b: squaredNorm }, scalar);
    copies.assign(this.#roundingSums!, sums);
    copies.assign(this.roundingError!, copies.call('Sqrt', { x: ratio }, scalar));
  }
}
