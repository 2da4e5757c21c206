import type { TrainingState } from '../checkpoint/state.ts';
import { tensorNames } from '../compile/initial-state.ts';
import { learningRateAt } from '../compile/optimizer/learning-rate.ts';
import { type Asked, askedIn, mayDecay } from '../compile/optimizer/optimizer-steps.ts';
import type { Engine } from '../engine/engine.ts';
import { fromStored, storedShape, toStored } from '../engine/formats.ts';
import { elementsOf, type Handle, type HostData } from '../engine/tensor.ts';
import type { OptimizerStep, Sum } from '../engine/updates.ts';
import { NonFiniteError } from '../errors/non-finite.ts';
import type { Constant, Graph, Value, Variable } from '../graph/graph.ts';
import type { StateTensor } from '../graph/saved-model.ts';
import type { Pass } from '../memory/event.ts';
import { Ledger } from '../memory/ledger.ts';
import type { OptimizerOptions } from '../program/define.ts';

/**
 * Variables and optimizer slots on an engine. There they have the layout `stored`, as have the sums that they are
 * updated from. A saved state has the layout of TensorFlow.js.
 */
export class Weights {
  readonly #engine: Engine;
  readonly #variables: readonly Variable[];
  readonly #settings: OptimizerOptions;
  readonly #worldSize: number;
  readonly #steps: number;
  /** Steps done when the state was taken. */
  readonly #start: number;
  /** What the optimizer does with the gradients of step `of`, for variables with and without weight decay. */
  #asked: { of: number; decaying: Asked; lasting: Asked } | undefined;
  /** The last step for which the norm of all gradients was begun. */
  #measured = -1;
  /** By variable. */
  readonly #decays: readonly boolean[];
  /** Per variable: its own handle, then its slots'. */
  readonly #handles: readonly (readonly Handle[])[];
  readonly #frozen: ReadonlyMap<string, StateTensor>;

  /** Uploads `state`, which has the tensors of {@link initialState}. The job has `steps`. */
  constructor(
    engine: Engine,
    variables: readonly Variable[],
    settings: OptimizerOptions,
    worldSize: number,
    state: TrainingState,
    steps: number,
  ) {
    this.#frozen = new Map(state.frozen?.map((tensor) => [tensor.name, tensor]));
    const given = new Map(state.tensors.map((tensor) => [tensor.name, tensor]));
    this.#engine = engine;
    this.#variables = variables;
    this.#settings = settings;
    this.#worldSize = worldSize;
    this.#steps = steps;
    this.#start = state.step;
    this.#decays = variables.map(({ name }) => mayDecay(settings, name));
    this.#handles = variables.map((variable) => {
      const { shape, stored = 'plain', kind } = variable;
      const upload = (data: Float32Array) => engine.upload(data, storedShape(shape, stored), 'float32');
      if (kind === 'accumulated') return [upload(new Float32Array(elementsOf(shape)))];
      return tensorNames(variable, settings).map((name) =>
        upload(toStored((given.get(name) as StateTensor).data, shape, stored)),
      );
    });
  }

  /** The numbers of a constant. If it is a weight that is not trained, they come from the state. */
  numbersOf({ data, weight, stored = 'plain' }: Constant): HostData {
    const frozen = weight === undefined ? undefined : this.#frozen.get(weight);
    return frozen === undefined ? data : toStored(frozen.data, frozen.shape, stored);
  }

  handleOf(variable: number): Handle {
    return this.#handles[variable]?.[0] as Handle;
  }

  /** Learning rate of the update that uses the gradients of `step`, from 0. */
  learningRateOf(step: number): number {
    const { learningRate, gradientAccumulationSteps = 1 } = this.#settings;
    return learningRateAt(learningRate, step - (step % gradientAccumulationSteps), this.#steps);
  }

  /**
   * Optimizer step with the sum of all ranks' gradients of `step` (from 0), or with a part of it that belongs to the
   * variable from element `first` on. Throws {@link NonFiniteError}.
   */
  update(variable: number, sum: Sum, step: number, first = 0, pass: Pass = 'update'): void {
    const [handle, ...slots] = this.#handles[variable] as [Handle, ...Handle[]];
    const asked = this.#stepOf(variable, step, first, pass);
    const { gradientAccumulationSteps = 1 } = this.#settings;
    const accumulated = Math.min((step % gradientAccumulationSteps) + 1, step + 1 - this.#start);
    const scale = 1 / (this.#worldSize * accumulated);
    if (!this.#engine.update(handle, slots, sum, scale, asked, variable + 1, first)) {
      throw this.#nonFinite(variable, step);
    }
  }

  /** The mean of all ranks' values of `step` becomes the variable's; otherwise like {@link update}. */
  average(variable: number, sum: Sum, step: number, first = 0): void {
    this.assign(variable, sum, 1 / this.#worldSize, step, first);
  }

  /** Takes in this rank's own local gradient, where no other rank has one. Throws {@link NonFiniteError}. */
  apply(variable: number, localGradient: Handle, step: number, pass: Pass = 'update'): void {
    if (this.#variables[variable]?.kind === 'trained') this.update(variable, localGradient, step, 0, pass);
    else this.assign(variable, localGradient, 1, step);
  }

  /** `value` × `factor` becomes the variable's, from its element `first` on. Throws {@link NonFiniteError}. */
  assign(variable: number, value: Sum, factor: number, step: number, first = 0): void {
    const finite = this.#engine.average(this.handleOf(variable), value, factor, variable + 1, first);
    if (!finite) throw this.#nonFinite(variable, step);
  }

  /** Throws {@link NonFiniteError} if an update up to `step` was not finite. A GPU tells of that late. */
  check(step: number): void {
    const tag = this.#engine.failedUpdate?.();
    if (tag !== undefined) throw this.#nonFinite(tag - 1, step);
  }

  #stepOf(variable: number, step: number, first: number, pass: Pass): OptimizerStep {
    if (this.#asked?.of !== step) {
      const rate = this.learningRateOf(step);
      const [decaying, lasting] = [true, false].map((decays) => askedIn(this.#settings, step, rate, decays));
      this.#asked = { of: step, decaying: decaying as Asked, lasting: lasting as Asked };
    }
    const asked = this.#asked[this.#decays[variable] ? 'decaying' : 'lasting'][pass];
    if (!('starts' in asked)) return asked;
    const { clip = {} } = this.#settings;
    const isCommon = pass === 'gradientNorm' && 'globalNorm' in clip;
    const starts = isCommon ? this.#measured !== step : first === 0;
    this.#measured = step;
    return { ...asked, starts };
  }

  #nonFinite(variable: number, step: number): NonFiniteError {
    const { kind, name } = this.#variables[variable] as Variable;
    return new NonFiniteError(step, kind === 'trained' ? `the gradient of ${name}` : name);
  }

  /** Copies the state after `step` steps to the host. That waits for all updates, so {@link check} knows of them afterwards. */
  save(step: number): TrainingState {
    const tensors = this.#variables.flatMap((variable) =>
      tensorNames(variable, this.#settings).map((name, slot): StateTensor => {
        const { shape, stored = 'plain' } = variable;
        const data = this.#engine.read(this.#handles[variable.index]?.[slot] as Handle) as Float32Array;
        return { name, shape, data: fromStored(data, shape, stored) };
      }),
    );
    return { step, tensors };
  }

  /** Releases everything on the engine. */
  free(): void {
    for (const handle of this.#handles.flat()) this.#engine.free(handle);
  }
}

/** A ledger with all that outlives a step: the variables, and the constants, which it uploads. */
export function openLedger(engine: Engine, graph: Graph, weights: Weights): Ledger {
  const ledger = new Ledger(engine);
  for (const constant of graph.constants) {
    const { shape, dtype } = graph.values[constant.value] as Value;
    ledger.hold(constant.value, engine.upload(weights.numbersOf(constant), shape, dtype));
  }
  for (const { value, index } of graph.variables) ledger.hold(value, weights.handleOf(index));
  return ledger;
}
