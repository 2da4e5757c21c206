import type { Computation, TensorType } from '../../engine/computation.ts';
import { type KernelAttrs, type KernelCall, mapInputs } from '../../engine/kernel-call.ts';
import type { Node, RandomInput, ValueId } from '../../graph/graph.ts';
import { computesInFloat32 } from './mixed-precision.ts';
import type { StepValues } from './step-values.ts';

/** Index into the values of one computation. */
export type LocalId = number;

export function fill(segment: SegmentBuilder, shape: readonly number[], value: number): LocalId {
  return segment.call('Fill', {}, { shape, type: 'f32' }, { shape, value, dtype: 'float32' });
}

/**
 * Builds the computation of one segment, which is a separately compiled part of a step. Local values are numbered in
 * order of first use, so that repeated blocks of a model produce identical computations.
 */
export class SegmentBuilder {
  /** Maps each value that the segment receives as an input to its local id. */
  readonly parameters = new Map<ValueId, LocalId>();
  /** The values that this segment can pass to later segments. */
  readonly saved = new Map<ValueId, LocalId>();
  /** The indices of the random tensors that this segment generates. The i-th tensor uses the i-th RNG key. */
  readonly randomInputs: number[] = [];
  readonly #step: StepValues;
  readonly #values: TensorType[] = [];
  readonly #calls: Computation['calls'][number][] = [];
  readonly #locals = new Map<ValueId, LocalId>();
  readonly #updates = new Map<LocalId, LocalId>();
  #keys: LocalId | undefined;

  constructor(step: StepValues) {
    this.#step = step;
  }

  /** Returns the local id of a value. The first call defines the value as a constant, a computation or a parameter. */
  use(id: ValueId): LocalId {
    if (!this.#locals.has(id)) this.#define(id);
    return this.#locals.get(id) as LocalId;
  }

  /** Adds a node whose outputs other segments may use. */
  compute(node: Node): void {
    this.#emit(node);
    for (const id of node.outputs) {
      const x = this.use(id);
      if (this.#step.compared.has(id)) this.#locals.set(id, this.call('Materialize', { x }, this.typeOf(x)));
      this.saved.set(id, this.use(id));
    }
  }

  /** Adds a barrier: no value in `ids` can be used until all values in `ids` have been computed. */
  barrier(ids: readonly ValueId[]): void {
    const tensors = ids.map((id) => this.use(id));
    const types = tensors.map((local) => this.typeOf(local));
    const outputs = this.callAll({ kernel: 'Barrier', inputs: { tensors }, attrs: {} }, types);
    ids.forEach((id, at) => this.#locals.set(id, outputs[at] as LocalId));
  }

  call(kernel: string, inputs: KernelCall['inputs'], type: TensorType, attrs: KernelAttrs = {}): LocalId {
    return this.callAll({ kernel, inputs, attrs }, [type])[0] as LocalId;
  }

  callAll(call: Omit<Computation['calls'][number], 'outputs'>, types: readonly TensorType[]): LocalId[] {
    const outputs = types.map((type) => this.#add(type));
    this.#calls.push({ ...call, outputs });
    return outputs;
  }

  typeOf(local: LocalId): TensorType {
    return this.#values[local] as TensorType;
  }

  /** Overwrites a persistent tensor, such as a weight, when the segment ends. {@link use} still gives the old value. */
  assign(id: ValueId, value: LocalId): void {
    this.#updates.set(this.use(id), value);
  }

  /** Like {@link use}, but returns the new value if {@link assign} was called for `id`. */
  current(id: ValueId): LocalId {
    return this.#updates.get(this.use(id)) ?? this.use(id);
  }

  /** Builds the computation. If the segment has {@link randomInputs}, the last parameter holds their RNG keys. */
  build(results: readonly ValueId[]): Computation {
    const parameters = [...this.parameters.values()];
    if (this.#keys !== undefined) {
      this.#values[this.#keys] = { shape: [this.randomInputs.length, 2], type: 'i32' };
      parameters.push(this.#keys);
    }
    return {
      values: this.#values,
      parameters,
      calls: this.#calls,
      results: results.map((id) => this.saved.get(id) as LocalId),
      updates: [...this.#updates].map(([local, value]) => ({ parameter: parameters.indexOf(local), value })),
    };
  }

  #define(id: ValueId): void {
    const source = this.#step.sourceOf(id);
    const type = this.#step.typeOf(id);
    switch (source?.kind) {
      case 'recomputed':
        return this.#emit(source.node);
      case 'literal':
        return void this.#locals.set(id, this.call('Constant', {}, type, source.attrs));
      case 'uniform':
        return void this.#locals.set(id, this.#uniform(source.randomInput, source.distribution, type));
      case undefined:
        this.#locals.set(id, this.#add(type));
        this.parameters.set(id, this.use(id));
    }
  }

  #uniform(
    randomInput: number,
    { min, max }: Extract<RandomInput['distribution'], { kind: 'uniform' }>,
    type: TensorType,
  ) {
    this.#keys ??= this.#add({ shape: [0, 2], type: 'i32' });
    const attrs = { row: this.randomInputs.push(randomInput) - 1, shape: type.shape, min, width: max - min };
    return this.call('RandomUniform', { keys: this.#keys }, type, attrs);
  }

  #emit(node: Node): void {
    const inputs = mapInputs(node, (id) => this.use(id));
    const { kernel, attrs } = node;
    const call = { kernel, inputs, attrs, origin: this.#step.originOf(node), isFloat32: computesInFloat32(node) };
    const types = node.outputs.map((id) => this.#step.typeOf(id));
    this.callAll(call, types).forEach((local, at) => this.#locals.set(node.outputs[at] as ValueId, local));
  }

  #add(type: TensorType): LocalId {
    return this.#values.push(type) - 1;
  }
}
