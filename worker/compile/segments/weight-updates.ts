import { shardElements } from '../../communication/schedule/sharding.ts';
import { elementTypes, type TensorType } from '../../engine/computation.ts';
import { mapInputs } from '../../engine/kernel-call.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { slotNamesOf } from '../../engine/updates.ts';
import type { Graph, Resident, Value, ValueId, Variable } from '../../graph/graph.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import { clipsByNorm, mayDecay, optimizerOps } from '../optimizer/optimizer-steps.ts';
import { fill, type LocalId, type SegmentBuilder } from './segment-builder.ts';
import type { StepValues } from './step-values.ts';

const scalar: TensorType = { shape: [], type: 'f32' };
const flag: TensorType = { shape: [], type: 'i1' };

interface Operands {
  weights: LocalId;
  gradient: LocalId;
  /** The squared gradient norm for clipping. Defaults to the squared norm of `gradient`. */
  squaredNorm: LocalId | undefined;
}

/**
 * Adds optimizer steps, weight constraints and assignments to segments, the separately compiled parts of a step.
 *
 * Gradients are not checked for NaN, because that would cost a reduction per variable. A non-finite gradient makes its
 * variable non-finite, and then the next loss too. All updates stop at the first non-finite loss, so that the NaNs do
 * not spread to other variables. The host can then find the faulty variable. See `Weights.diagnose`.
 */
export class WeightUpdates {
  /** The values that change with each step: the learning rate, the gradient scale and Adam's two bias corrections. */
  readonly scalars: ValueId;
  readonly residents: Resident[] = [];
  readonly needsGlobalNorm: boolean;
  readonly needsNorms: boolean;
  /** Stores the squared global gradient norm, so that it can be reported as a metric. */
  readonly squaredNorm: ValueId | undefined;
  readonly #optimizer: OptimizerOptions;
  readonly #lossIsFinite: ValueId;
  readonly #slots = new Map<number, ValueId[]>();

  constructor(step: StepValues, variables: readonly Variable[], optimizer: OptimizerOptions, shards: number) {
    this.needsNorms = clipsByNorm(optimizer);
    this.#optimizer = optimizer;
    this.needsGlobalNorm = 'globalNorm' in (optimizer.clip ?? {});
    this.scalars = step.add({ shape: [4], type: 'f32' });
    this.#lossIsFinite = step.add(flag, 'bool');
    this.residents.push({ kind: 'lossIsFinite', value: this.#lossIsFinite });
    this.squaredNorm = this.needsGlobalNorm ? step.add(scalar) : undefined;
    if (this.squaredNorm !== undefined) this.residents.push({ kind: 'squaredNorm', value: this.squaredNorm });
    for (const { index, shape } of variables.filter(({ kind }) => kind === 'trained')) {
      const slotShape = shards > 1 ? [shardElements(elementsOf(shape), shards)] : shape;
      const slots = slotNamesOf(optimizer).map(() => step.add({ shape: slotShape, type: 'f32' }));
      this.#slots.set(index, slots);
      this.residents.push(...slots.map((id, slot): Resident => ({ kind: 'slot', value: id, variable: index, slot })));
    }
  }

  /** Records whether the loss is finite. Call this method before adding weight updates to `segment`. */
  checkLoss(segment: SegmentBuilder, loss: ValueId): void {
    const operands = {
      a: segment.use(this.#lossIsFinite),
      b: segment.call('IsFinite', { x: segment.use(loss) }, flag),
    };
    segment.assign(this.#lossIsFinite, segment.call('LogicalAnd', operands, flag));
  }

  /**
   * Updates each variable in `gradients`. Each gradient is a sum over `ranks` ranks.
   * @param knownNorm the squared global gradient norm. If it is omitted, `gradients` must include all variables.
   */
  apply(segment: SegmentBuilder, gradients: readonly [Variable, LocalId][], ranks: number, knownNorm?: LocalId): void {
    const tensors = gradients.flatMap(([{ kind }, gradient]) => (kind === 'trained' ? [gradient] : []));
    const needsNorm = this.needsGlobalNorm && tensors.length > 0;
    const globalNorm = knownNorm ?? (needsNorm ? segment.call('SquaredNorm', { tensors }, scalar) : undefined);
    for (const [variable, gradient] of gradients) {
      const operands = { weights: segment.use(variable.value), gradient, squaredNorm: globalNorm };
      this.assign(
        segment,
        variable,
        variable.kind === 'trained' ? this.optimize(segment, variable, operands) : gradient,
        ranks,
      );
    }
  }

  /** Adds an optimizer step for `variable`. Updates the optimizer state and returns the new weights. */
  optimize(segment: SegmentBuilder, variable: Variable, operands: Operands): LocalId {
    const call = this.#optimizerCall(segment, variable, operands);
    if (this.squaredNorm !== undefined && segment.use(this.squaredNorm) !== operands.squaredNorm)
      segment.assign(this.squaredNorm, operands.squaredNorm!);
    const types = [operands.weights, ...call.inputs.slots].map((local) => segment.typeOf(local));
    const [updated, ...newSlots] = segment.callAll(call, types);
    this.#slots.get(variable.index)!.forEach((id, at) => segment.assign(id, newSlots[at] as LocalId));
    return updated as LocalId;
  }

  #optimizerCall(segment: SegmentBuilder, variable: Variable, { weights, gradient, squaredNorm }: Operands) {
    const inputs = {
      variable: weights,
      slots: this.#slots.get(variable.index)!.map((id) => segment.use(id)),
      gradient,
      scalars: segment.use(this.scalars),
      ...(this.needsNorms && {
        squaredNorm: squaredNorm ?? segment.call('SquaredNorm', { tensors: [gradient] }, scalar),
      }),
    };
    return { kernel: 'ApplyOptimizer', inputs, attrs: { step: this.#stepOf(variable) } };
  }

  /**
   * The optimizer's settings for a variable. The step number and the learning rate are passed as 0, because the kernel
   * reads the values that depend on them from `scalars` at run time.
   */
  #stepOf(variable: Variable) {
    return optimizerOps(this.#optimizer, 0, 0, mayDecay(this.#optimizer, variable)).update;
  }

  /** Returns `after` − `before`, or zero if any loss so far was not finite. */
  difference(segment: SegmentBuilder, before: LocalId, after: LocalId): LocalId {
    const type = segment.typeOf(before);
    const update = segment.call('Sub', { a: after, b: before }, type);
    const operands = { condition: segment.current(this.#lossIsFinite), t: update, e: fill(segment, type.shape, 0) };
    return segment.call('Select', operands, type);
  }

  /**
   * Stores `result` in a variable. If the optimizer does not train the variable, `result` is a sum over all ranks, and
   * its average is stored.
   */
  assign(segment: SegmentBuilder, { kind, value, constraint }: Variable, result: LocalId, ranks: number): void {
    // An accumulator may hold a NaN, because no update follows a non-finite loss.
    if (kind === 'accumulated') return segment.assign(value, result);
    const before = segment.use(value);
    const type = segment.typeOf(before);
    let after = result;
    if (kind !== 'trained') after = segment.call('Multiply', { a: result, b: fill(segment, [], 1 / ranks) }, type);
    else if (constraint !== undefined) after = constrain(segment, constraint, result);
    const operands = { condition: segment.current(this.#lossIsFinite), t: after, e: before };
    segment.assign(value, segment.call('Select', operands, type));
  }
}

function constrain(segment: SegmentBuilder, { values, nodes, constants, variables }: Graph, weight: LocalId): LocalId {
  const { value: input, localGradient: output, name } = variables[0] as Variable;
  const typeOf = (id: ValueId) => {
    const { shape, dtype } = values[id] as Value;
    return { shape, type: elementTypes[dtype] };
  };
  const locals = new Map([[input, weight]]);
  for (const { value, data } of constants) {
    const { shape, dtype } = values[value] as Value;
    locals.set(value, segment.call('Constant', {}, typeOf(value), { shape, dtype, values: [...data] }));
  }
  for (const node of nodes) {
    const inputs = mapInputs(node, (id) => locals.get(id) as LocalId);
    const call = { kernel: node.kernel, inputs, attrs: node.attrs, origin: name };
    segment
      .callAll(call, node.outputs.map(typeOf))
      .forEach((local, at) => locals.set(node.outputs[at] as ValueId, local));
  }
  return locals.get(output) as LocalId;
}
