import type { ShardingKind } from '@hayate/crds/memory.ts';
import { shardElements, withVotes } from '../../communication/schedule/sharding.ts';
import type { Bucket, Phase } from '../../communication/types.ts';
import { type ElementType, elementBytes } from '../../engine/computation.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { Graph, Resident, ValueId, Variable } from '../../graph/graph.ts';
import type { Action } from '../../memory/event.ts';
import {
  type AllGather,
  firstUse,
  gatherStages,
  type ShardedWeight,
  scheduleGathers,
  shardsOf,
  useStages,
  type WeightGathers,
  type WeightGroup,
} from './all-gathers.ts';
import type { GradientExchange } from './gradient-buffers.ts';
import type { Outliner } from './outline.ts';
import { fill, type LocalId, type SegmentBuilder } from './segment-builder.ts';
import {
  type Axis,
  layOut,
  type Packing,
  ShardCopies,
  type ShardedBuffer,
  shardsOver,
  submit,
  wait,
} from './sharded-buffer.ts';
import type { WeightUpdates } from './weight-updates.ts';

/*
 * The communication of a sharded step. See docs/design/communication.md. Forward and backward segments are those of an
 * unsharded step, and the float32 weights and the optimizer state are sharded over all ranks.
 *
 * 1. After a backward segment, its gradients are reduce-scattered within the pod, and accumulated.
 * 2. In the last micro-batch, their sums are reduce-scattered between pods, while the backward pass goes on.
 * 3. The next step begins with the norms for clipping. It then updates the shards in the order of the forward pass.
 * 4. Each updated group is all-gathered, while the forward pass runs. See all-gathers.ts.
 *
 * With `Full`, the level between pods also runs in every micro-batch.
 */

export interface ShardingOptions {
  kind: Exclude<ShardingKind, 'None'>;
  worldSize: number;
  ranksPerPod: number;
  /** Of gradients between pods. Sums within a pod and over micro-batches are in f32. */
  gradientType: 'f32' | 'bf16';
  /** The fraction of the forward segments, from the first, whose weights the backward pass gathers again. */
  regathered: number;
  /** An update sums several micro-batches. */
  accumulates: boolean;
}

/** The variables of one kind whose gradients one backward segment completes. */
interface GradientGroup {
  packing: Packing<Variable>;
  segment: number;
  layer: number;
  /** The reduce-scatters of every micro-batch. */
  perBatch: readonly ShardedBuffer[];
  /** Sums their results in f32. Undefined if only the last micro-batch contributes. */
  accumulator: ValueId | undefined;
  /** Receives the total. It may be the accumulator. */
  total: ValueId;
  /** Reduce-scatters the total between pods. */
  perUpdate: ShardedBuffer | undefined;
}

const scalar = { shape: [], type: 'f32' } as const;

export class ShardedStep implements GradientExchange<ShardCopies> {
  readonly residents: Resident[] = [];
  readonly isDeferred = true;
  /** Builds the working copy from the shards. Complete once {@link receive} has been called. */
  readonly prologue: Action[] = [];
  readonly #outliner: Outliner;
  readonly #updates: WeightUpdates;
  readonly #options: ShardingOptions;
  readonly #axes: readonly Axis[];
  readonly #buckets: Bucket[] = [];
  readonly #regions = new Map<string, number>();
  /** By the value of the whole tensor. */
  readonly #weights = new Map<ValueId, ShardedWeight & { variable: Variable | undefined }>();
  /** In the order of the backward pass. */
  readonly #gradients: readonly GradientGroup[];
  readonly #groupOf = new Map<Variable, { group: GradientGroup; offset: number; length: number }>();
  /** 1 if the accumulators hold earlier micro-batches. Ignoring their contents saves resetting them. */
  readonly #hasSums: ValueId | undefined;
  /** The squared norm of each gradient group for a global norm, and otherwise of each gradient, by variable index. */
  readonly #norms: Omit<ShardedBuffer, 'axis'> | undefined;
  readonly #forwardGroups: WeightGroup[] = [];
  #before: Action[][] | undefined;

  constructor(outliner: Outliner, updates: WeightUpdates, options: ShardingOptions) {
    const { step, source } = outliner;
    const { worldSize, ranksPerPod, accumulates } = options;
    this.#outliner = outliner;
    this.#updates = updates;
    this.#options = options;
    const levels = [
      { level: 'withinPod', size: ranksPerPod, stride: 1 },
      { level: 'betweenPods', size: worldSize / ranksPerPod, stride: ranksPerPod },
    ] as const;
    this.#axes = levels.flatMap(({ level, size, stride }) => {
      if (size === 1) return [];
      const index = step.add({ shape: [], type: 'i32' }, 'int32');
      this.residents.push({ kind: 'groupRank', value: index, size, stride });
      return [{ level, size, index }];
    });

    const variables = source.variables.filter(({ kind }) => kind !== 'accumulated');
    const byValue = new Map(variables.map((variable) => [variable.value, variable]));
    for (const [name, value] of outliner.sharded) {
      const [{ shape, type }, variable] = [step.typeOf(value), byValue.get(value)];
      const length = shardElements(elementsOf(shape), shardsOver(this.#axesOf(variable)));
      const shard = step.add({ shape: [length], type: variable ? 'f32' : type });
      this.#weights.set(value, { name, shape, layer: outliner.layerOf(value), shard, variable });
    }
    const segmentOf = (variable: Variable) => outliner.gradientSegment(variable);
    const ordered = variables.toSorted((a, b) => segmentOf(a) - segmentOf(b));
    const groups = Map.groupBy(ordered, (variable) => `${segmentOf(variable)} ${variable.kind}`);
    this.#gradients = [...groups.values()].map((group) => this.#planGradients(group, segmentOf(group[0]!)));
    this.#hasSums = accumulates ? this.#addAccumulator(1) : undefined;
    const norms = {
      layer: 1,
      elements: (updates.needsGlobalNorm ? this.#gradients : source.variables).length,
      parts: [],
    };
    this.#norms = updates.needsNorms ? this.#addBucket(norms, 'f32') : undefined;
  }

  get buckets(): Bucket[] {
    return withVotes(this.#buckets);
  }

  reducedGradients(segment: ShardCopies): LocalId[] {
    return this.#gradients.map((group) => this.#reducedRow(segment, group));
  }

  /** Undefined if no weight is sharded. */
  weightGathers(forwardSegments: number | undefined): WeightGathers | undefined {
    if (this.#weights.size === 0) return undefined;
    return { groups: this.#forwardGroups, values: this.#outliner.step.values, forwardSegments };
  }

  /** Makes the shards the resident form of the sharded weights. */
  withShards(graph: Graph): Graph {
    const resident = <T extends { value: ValueId }>(each: T): T => {
      return { ...each, value: this.#weights.get(each.value)?.shard ?? each.value };
    };
    return { ...graph, variables: graph.variables.map(resident), constants: graph.constants.map(resident) };
  }

  /** Each stage of a group follows one backward segment later than the previous one, which hides its collective. */
  send(segments: readonly SegmentBuilder[], accumulates: boolean): ReturnType<GradientExchange['send']> {
    const outputs: ValueId[] = [];
    const timed = this.#gradients
      .filter(({ accumulator }) => !accumulates || accumulator !== undefined)
      .flatMap((group) => {
        const exportGradient = ({ localGradient }: Variable) => {
          const output = this.#outliner.step.add(this.#outliner.step.typeOf(localGradient));
          segments[group.segment]!.saved.set(output, segments[group.segment]!.use(localGradient));
          outputs.push(output);
          return output;
        };
        const stages = this.#scatterStages(group, exportGradient, accumulates);
        return stages.map((actions, stage) => ({ actions, stage, tick: group.segment + stage }));
      });
    const after = segments.map((): Action[] => []);
    // A later stage comes first, because it frees the memory that an earlier stage of the next group fills.
    for (const { actions, tick } of timed.toSorted((a, b) => a.tick - b.tick || b.stage - a.stage))
      after[Math.min(tick, after.length - 1)]!.push(...actions);
    if (this.#hasSums !== undefined) {
      const copies = this.#open();
      copies.assign(this.#hasSums, fill(copies, [1], Number(accumulates)));
      after[after.length - 1]!.push(this.#outliner.addNode(copies, { role: 'copy', layer: 1 }));
    }
    return { after, outputs };
  }

  receive(segments: readonly SegmentBuilder[]): Action[][] {
    if (this.#before !== undefined) return this.#before;
    const arrivals = this.#gradients.flatMap(({ perUpdate }) => (perUpdate ? wait(perUpdate, true) : []));
    const norms = this.#reduceNorms();
    const gathers = [...this.#updateReplicated(), ...this.#planGathers(segments)];
    this.#before = scheduleGathers(gathers, segments.length - 1);
    this.#before[0]!.unshift(...arrivals, ...norms);
    return this.#before;
  }

  /** With `Hybrid`, each pod has a copy of the frozen weights. */
  #axesOf(variable: Variable | undefined): readonly Axis[] {
    const spansPods = variable !== undefined || this.#options.kind === 'Full';
    return this.#axes.filter(({ level }) => spansPods || level === 'withinPod');
  }

  #planGradients(variables: readonly Variable[], segment: number): GradientGroup {
    const { kind, gradientType, accumulates } = this.#options;
    const packing = layOut(variables, this.#axes);
    const layer = Math.min(...variables.map((variable) => variable.layer));
    const parts = packing.members.map(({ member, ...columns }) => ({ variable: member.index, first: 0, ...columns }));
    // Moving averages are assigned, and not accumulated. They always travel in f32.
    const isTrained = variables[0]!.kind === 'trained';
    const buffers = this.#axes.map((axis) => {
      const isBetween = axis.level === 'betweenPods';
      const region = isBetween && kind !== 'Full' ? undefined : `gradients ${isTrained}`;
      const type = isBetween && isTrained ? gradientType : 'f32';
      return this.#addBuffer(packing, axis, { phase: 'reduce-scatter', layer, parts }, type, region);
    });
    const perUpdate = buffers.find(({ bucket }) => bucket.region === undefined);
    const total = perUpdate?.value ?? this.#addAccumulator(packing.columns);
    const { shape, type } = this.#outliner.step.typeOf(total);
    const accumulator =
      accumulates && isTrained ? (type === 'f32' ? total : this.#addAccumulator(shape[0]!)) : undefined;
    const perBatch = buffers.filter((buffer) => buffer !== perUpdate);
    const group = { packing, segment, layer, perBatch, accumulator, total, perUpdate };
    for (const { member, ...columns } of packing.members) this.#groupOf.set(member, { group, ...columns });
    return group;
  }

  /** Each stage awaits the reduce-scatter of the previous one, and passes this rank's row on. */
  #scatterStages(
    group: GradientGroup,
    exportGradient: (variable: Variable) => ValueId,
    accumulates: boolean,
  ): Action[][] {
    const { packing, layer, perBatch, accumulator, total, perUpdate } = group;
    return [undefined, ...perBatch].map((previous, at) => {
      const [copies, next] = [this.#open(), perBatch[at]];
      const x = previous
        ? copies.ownRow(copies.use(previous.value), previous.axis)
        : copies.pack(packing, (variable) => copies.use(exportGradient(variable)));
      if (next !== undefined) copies.assign(next.value, x);
      else if (accumulator === undefined) copies.assign(total, x);
      else copies.assign(accumulates ? accumulator : total, this.#accumulate(copies, accumulator, x));
      const started = next ?? (accumulates ? undefined : perUpdate);
      const run = this.#outliner.addNode(copies, { role: 'copy', layer });
      return [...(previous ? wait(previous) : []), run, ...(started ? submit(started) : [])];
    });
  }

  #accumulate(copies: ShardCopies, accumulator: ValueId, x: LocalId): LocalId {
    const type = this.#outliner.step.typeOf(accumulator);
    const a = copies.call('Identity', { x }, type);
    const flag = { a: copies.use(this.#hasSums!), b: fill(copies, [1], 0) };
    const condition = copies.call('Greater', flag, { shape: [], type: 'i1' });
    const t = copies.call('Add', { a, b: copies.use(accumulator) }, type);
    return copies.call('Select', { condition, t, e: a }, type);
  }

  #reducedRow(copies: ShardCopies, { total, perUpdate }: GradientGroup): LocalId {
    return perUpdate ? copies.ownRow(copies.use(total), perUpdate.axis) : copies.use(total);
  }

  /** This rank's shard of a variable's reduced gradient, in f32. */
  #reduced(copies: ShardCopies, variable: Variable): LocalId {
    const { group, offset, length } = this.#groupOf.get(variable)!;
    const range = { begin: [offset], size: [length] };
    return copies.call('Slice', { x: this.#reducedRow(copies, group) }, { shape: [length], type: 'f32' }, range);
  }

  /** Sums the squared norms of the gradients over all shards. */
  #reduceNorms(): Action[] {
    if (this.#norms === undefined) return [];
    const copies = this.#open();
    const normOf = ({ kind }: Variable, gradient: () => LocalId) =>
      kind === 'trained'
        ? copies.call('SquaredNorm', { tensors: [gradient()] }, { ...scalar, shape: [1] })
        : fill(copies, [1], 0);
    // The padding in a group's row is zero.
    const tensors = this.#updates.needsGlobalNorm
      ? this.#gradients.map((group) => normOf(group.packing.members[0]!.member, () => this.#reducedRow(copies, group)))
      : this.#outliner.source.variables.map((variable) => normOf(variable, () => this.#reduced(copies, variable)));
    const { value } = this.#norms;
    copies.assign(value, copies.call('Concat', { tensors }, this.#outliner.step.typeOf(value), { axis: 0 }));
    return [this.#update(copies, 1), ...submit(this.#norms, true), ...wait(this.#norms, true)];
  }

  /** The new value of this rank's shard of a trainable variable. */
  #optimize(copies: ShardCopies, variable: Variable, weights: LocalId): LocalId {
    const x = this.#norms && copies.use(this.#norms.value);
    const squaredNorm =
      x === undefined
        ? undefined
        : this.#updates.needsGlobalNorm
          ? copies.call('Sum', { x }, scalar, { axis: [0] })
          : copies.call('Slice', { x }, scalar, { begin: [variable.index], size: [1] });
    return this.#updates.optimize(copies, variable, {
      weights,
      gradient: this.#reduced(copies, variable),
      squaredNorm,
    });
  }

  /** Updates this rank's part of the variables that every rank holds whole, and all-gathers the results in f32. */
  #updateReplicated(): AllGather[] {
    const variables = [...this.#groupOf.keys()].filter(({ value }) => !this.#weights.has(value));
    if (variables.length === 0) return [];
    const packing = layOut(variables, this.#axes);
    const bucket = { phase: 'all-gather', layer: 1, parts: [] } as const;
    const buffers = this.#axes.toReversed().map((axis) => this.#addBuffer(packing, axis, bucket, 'f32'));
    const newShard = (copies: ShardCopies, variable: Variable) =>
      variable.kind === 'trained'
        ? this.#optimize(copies, variable, copies.shardOf(copies.use(variable.value), this.#axes))
        : this.#reduced(copies, variable);
    const rowOf = (copies: ShardCopies) => copies.packShards(packing, (each) => newShard(copies, each), 'f32');
    const stages = gatherStages(this.#outliner, buffers, rowOf, true);
    const copies = this.#open();
    for (const [variable, tensor] of copies.unpack(packing, copies.use(buffers[buffers.length - 1]!.value)))
      this.#updates.assign(copies, variable, tensor, this.#options.worldSize);
    stages[buffers.length]!.push(this.#update(copies, 1));
    return [{ segment: 0, neededBy: 0, stages, startsEarly: true }];
  }

  /** The all-gathers of the sharded weights in both passes. Those of the forward pass begin with the update. */
  #planGathers(segments: readonly SegmentBuilder[]): AllGather[] {
    const { middle, step } = this.#outliner;
    const uses = [...this.#weights].map(([value, weight]) => {
      const forward = Math.min(middle, firstUse(segments, [value]));
      const isFreed = forward < this.#options.regathered * middle && !segments[middle]!.parameters.has(value);
      const backward = isFreed ? firstUse(segments, [value], middle) : Infinity;
      // A buffer has one element type and one layout, so NF4 words and frozen weights are gathered on their own.
      const key = `${step.typeOf(value).type} ${weight.variable === undefined}`;
      return { weight, forward, backward, key, type: step.typeOf(value).type };
    });
    const groups = [...Map.groupBy(uses, ({ forward, backward, key }) => `${forward} ${backward} ${key}`).values()];
    const gathers = groups.flatMap((group) => {
      const { forward, backward, type } = group[0]!;
      const slotIn = (segment: number) =>
        groups.filter(([other]) => other!.forward === segment || other!.backward === segment).indexOf(group);
      const weights = group.map(({ weight }) => weight);
      const { planned, stages, startsEarly } = this.#planGroup(weights, type, forward, slotIn(forward));
      const first = { segment: forward, neededBy: forward, stages, startsEarly };
      if (backward === Infinity) return [first];
      const perUse = planned.perUse.map(({ axis, bucket }) =>
        this.#addBuffer(planned.packing, axis, bucket, type, `weights ${slotIn(backward)}`),
      );
      return [
        first,
        { segment: backward, neededBy: backward, stages: useStages(this.#outliner, { ...planned, perUse }) },
      ];
    });
    this.#forwardGroups.sort((a, b) => a.segment - b.segment);
    return gathers.sort((a, b) => a.segment - b.segment);
  }

  /** @param slot tells apart the groups that travel at the same time, which cannot share memory */
  #planGroup(
    weights: readonly (ShardedWeight & { variable: Variable | undefined })[],
    type: ElementType,
    segment: number,
    slot: number,
  ) {
    const { kind } = this.#options;
    const packing = layOut(weights, this.#axesOf(weights[0]!.variable));
    const layer = Math.min(...weights.map((weight) => weight.layer));
    const buffers = packing.axes.toReversed().map((axis) => {
      const isKept = kind === 'Optimizer' || (kind === 'Hybrid' && axis.level === 'betweenPods');
      const bucket = { phase: 'all-gather', layer, parts: [] } as const;
      return this.#addBuffer(packing, axis, bucket, type, isKept ? undefined : `weights ${slot}`);
    });
    const kept = buffers.filter(({ bucket }) => bucket.region === undefined);
    const perUse = buffers.slice(kept.length);
    const planned = { packing, type, layer, segment, workingCopy: kept.at(-1)?.value, perUse };
    this.#forwardGroups.push(planned);

    const refresh = gatherStages(this.#outliner, kept, (copies) => shardsOf(planned, copies), true);
    this.prologue.push(...refresh.flat());
    const [firstUsed = [], ...used] = useStages(this.#outliner, planned);
    const stages = [...refresh.with(kept.length, [...refresh[kept.length]!, ...firstUsed]), ...used];
    const copies = this.#open();
    for (const { variable, shard } of weights) {
      if (variable === undefined) return { planned, stages, startsEarly: false };
      const updated = this.#optimize(copies, variable, copies.use(shard));
      this.#updates.assign(copies, { ...variable, value: shard }, updated, 1);
    }
    const withUpdate = stages.with(0, [this.#update(copies, layer), ...stages[0]!]);
    return { planned, stages: withUpdate, startsEarly: kept.length > 0 };
  }

  /** @param region names memory that buffers of this level share. Without it, the buffer keeps its contents. */
  #addBuffer(
    { axes, columns }: Packing<unknown>,
    axis: Axis,
    { phase, layer, parts }: Pick<Bucket, 'layer' | 'parts'> & { phase?: Phase | undefined },
    type: ElementType,
    region?: string,
  ): ShardedBuffer {
    const { level, size: shards } = axis;
    const elements = columns * shardsOver(axes.slice(axes.indexOf(axis)));
    const shared = region === undefined ? undefined : `${region} ${level}`;
    return { ...this.#addBucket({ layer, elements, parts, phase, level, shards }, type, shared), axis };
  }

  #addBucket(fields: Omit<Bucket, 'id'>, type: ElementType, name?: string): Omit<ShardedBuffer, 'axis'> {
    if (name !== undefined && !this.#regions.has(name)) this.#regions.set(name, this.#regions.size);
    const region = name === undefined ? {} : { region: this.#regions.get(name)! };
    const bucket = { ...fields, ...region, id: this.#buckets.length, elementBytes: elementBytes[type] };
    const value = this.#outliner.step.add({ shape: [fields.elements], type });
    this.#buckets.push(bucket);
    this.residents.push({ kind: 'gradients', value, ...region });
    return { value, bucket };
  }

  #addAccumulator(elements: number): ValueId {
    const value = this.#outliner.step.add({ shape: [elements], type: 'f32' });
    this.residents.push({ kind: 'accumulator', value });
    return value;
  }

  #open(): ShardCopies {
    return new ShardCopies(this.#outliner.step);
  }

  #update(copies: ShardCopies, layer: number): Action {
    return this.#outliner.addNode(copies, { role: 'update', layer });
  }
}
