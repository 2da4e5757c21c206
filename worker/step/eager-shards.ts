import { rowOf, rowsOf, type Sharding, shardElements } from '../communication/schedule/sharding.ts';
import type { CompiledTraining } from '../compile/build.ts';
import type { EagerEngine } from '../engine/engine.ts';
import { elementsOf } from '../engine/tensor.ts';
import { clipFactor, trustRatio } from '../engine/tfjs/norms.ts';
import { type OptimizerStep, slotNamesOf } from '../engine/updates.ts';
import type { Variable } from '../graph/graph.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import type { Weights } from './weights.ts';

/** Bucket memory that holds a range of a tensor, starting at element `first`. */
interface View {
  first: number;
  data: Float32Array;
}

/** Where a variable is in the buckets. Offsets in `own` are relative to this rank's shard. */
interface Placement {
  own: View[];
  all: View[];
}

/** The sharded optimizer of an eager engine. It works in the host memory of the buckets. See ADR 30. */
export class EagerShards {
  readonly #training: CompiledTraining;
  readonly #engine: EagerEngine;
  readonly #sharding: Sharding;
  readonly #weights: Weights;
  readonly #reducer: GradientReducer;
  /** By variable index. */
  readonly #placements: readonly Placement[];
  /** The squared norm by which each variable's gradient is clipped. */
  #squaredNorms: readonly number[] = [];

  constructor(training: CompiledTraining, sharding: Sharding, weights: Weights, reducer: GradientReducer) {
    this.#training = training;
    this.#engine = training.request.engine as EagerEngine;
    this.#sharding = sharding;
    this.#weights = weights;
    this.#reducer = reducer;
    this.#placements = training.graph.variables.map(() => ({ own: [], all: [] }));
    const sizeOf = (variable: number) => elementsOf(this.#variable(variable).shape);
    for (const bucket of sharding.reduceScatters) {
      for (const row of rowsOf(bucket, sizeOf)) {
        const data = reducer.reducedGradient({ ...row, bucket: bucket.id });
        this.#placement(row.variable).all.push({ first: row.first, data });
      }
      for (const part of bucket.parts) {
        const row = rowOf(bucket, part, sizeOf(part.variable), weights.shard.index);
        const data = reducer.reducedGradient({ ...row, bucket: bucket.id });
        if (row.length > 0) this.#placement(part.variable).own.push({ first: part.first, data });
      }
    }
  }

  /** All-reduces the squared norms of the gradient shards. Blocks. */
  reduceNorms(): void {
    const { graph, optimizer } = this.#training;
    const local = Float32Array.from(graph.variables, ({ kind, index }) =>
      kind === 'trained' ? this.#placement(index).own.reduce((sum, { data }) => sum + squaredNorm(data), 0) : 0,
    );
    this.#reducer.submitCounts(this.#sharding.norms as number, local);
    const norms = [...this.#reducer.awaitCounts(this.#sharding.norms as number)];
    this.#squaredNorms = 'globalNorm' in (optimizer.clip ?? {}) ? norms.fill(norms.reduce((a, b) => a + b)) : norms;
  }

  /**
   * Replaces this rank's shard of the gradient of the zero-based `step` with the new weights. For LAMB it becomes the
   * Adam direction instead, because the trust ratio needs the whole variable.
   */
  updateShard(variable: number, step: number): void {
    const { kind, shape } = this.#variable(variable);
    const { own } = this.#placement(variable);
    if (kind !== 'trained' || own.length === 0) return;
    const [engine, weights] = [this.#engine, this.#weights];
    const { op, scale } = weights.updateOf(variable, step);
    const { clipNorm, ...unclipped } = op;
    const clip =
      clipNorm === undefined ? 1 : clipFactor(scale ** 2 * (this.#squaredNorms[variable] as number), clipNorm);
    const rule: OptimizerStep =
      unclipped.kind === 'lamb' ? { ...unclipped, kind: 'adam', learningRate: -1, weightDecay: 0 } : unclipped;

    const before = new Float32Array(shardElements(elementsOf(shape), weights.shard.count));
    const start = weights.shard.index * before.length;
    if (op.kind !== 'lamb')
      engine.send(weights.handleOf(variable), before.subarray(0, elementsOf(shape) - start), start);
    // Not in the plan: at the start of a step, it takes less memory than the gradient does later.
    const shard = engine.upload(before, [before.length], 'float32');
    const slots = slotNamesOf(this.#training.optimizer).map((_, slot) => weights.handleOf(variable, slot));
    for (const { first, data } of own) {
      // All ranks then raise the same error in applyGathered.
      if (!engine.update(shard, slots, data, scale * clip, rule, first)) data.fill(Number.NaN);
      else engine.send(shard, data, first);
    }
    engine.free(shard);
  }

  /** Completes the update of a variable from the shards of all ranks. Throws NonFiniteError. */
  applyGathered(variable: number, step: number): void {
    const weights = this.#weights;
    const { all } = this.#placement(variable);
    const isTrained = this.#variable(variable).kind === 'trained';
    const { op } = weights.updateOf(variable, step);
    if (isTrained && op.kind === 'lamb')
      lambStep(all, this.#engine.read(weights.handleOf(variable)) as Float32Array, op);
    for (const { first, data } of all)
      weights.assign(variable, data, isTrained ? 1 : 1 / weights.shard.count, step, first);
  }

  /** All-gathers one optimizer slot of all trainable variables, and copies each to its target, if it has one. */
  gatherSlot(slot: number, targetOf: (variable: number) => Float32Array | undefined): void {
    const trained = this.#training.graph.variables.filter(({ kind }) => kind === 'trained');
    const allGathers = this.#sharding.reduceScatters.map(({ id }) => this.#sharding.allGatherOf(id));
    for (const { index } of trained) {
      const handle = this.#weights.handleOf(index, slot);
      for (const { first, data } of this.#placement(index).own) this.#engine.send(handle, data, first);
    }
    for (const bucket of allGathers) this.#reducer.submit(bucket);
    for (const bucket of allGathers) this.#reducer.await(bucket);
    for (const { index } of trained) {
      for (const { first, data } of this.#placement(index).all) targetOf(index)?.set(data, first);
    }
  }

  #variable(index: number): Variable {
    return this.#training.graph.variables[index] as Variable;
  }

  #placement(variable: number): Placement {
    return this.#placements[variable] as Placement;
  }
}

/** Turns Adam directions into new weights in place. */
function lambStep(
  directions: readonly View[],
  variable: Float32Array,
  { learningRate, weightDecay = 0 }: { learningRate: number; weightDecay?: number },
): void {
  const combine = (ofVariable: number, ofDirection: number) => {
    for (const { first, data } of directions) {
      for (let i = 0; i < data.length; i++)
        data[i] = ofVariable * (variable[first + i] as number) + ofDirection * (data[i] as number);
    }
  };
  combine(weightDecay, 1);
  const change = directions.reduce((sum, { data }) => sum + squaredNorm(data), 0);
  combine(1, -learningRate * trustRatio({ variable: squaredNorm(variable), change }));
}

function squaredNorm(data: Float32Array): number {
  let sum = 0;
  for (let i = 0; i < data.length; i++) sum += (data[i] as number) ** 2;
  return sum;
}
