import type { Handle } from '../tensor.ts';
import { elementsOf } from '../tensor.ts';
import type { OptimizerStep, ReducedGradient } from '../updates.ts';

type UpdateStep = OptimizerStep | { kind: 'average' };

/** In the order of UpdateKind in addon/host/formulas.h. */
const kinds: readonly (UpdateStep['kind'] | 'nesterov')[] = [
  'average',
  'sgd',
  'momentum',
  'nesterov',
  'rmsprop',
  'adagrad',
  'adam',
  'lamb',
  'gradientNorm',
  'lambNorms',
];
const [kindAt, sumAt, lengthAt, intoAt, variableAt, slotsAt, ruleAt] = [0, 1, 2, 3, 4, 5, 8];
const fields = ruleAt + 13;

/** Encodes optimizer updates for addon/node/kernel_calls.cc into a reusable buffer. */
export class UpdateRequest {
  readonly numbers = new Float64Array(fields);
  /** The optimizer step and scale currently encoded in the buffer. */
  #cached: { step: UpdateStep; scale: number } | undefined;

  /**
   * Encodes an update into {@link numbers}. Returns the gradient if it is on the host and must be passed separately.
   */
  set(
    variable: Handle,
    slots: readonly Handle[],
    reduced: ReducedGradient,
    scale: number,
    step: UpdateStep,
    first: number,
  ): Float32Array | undefined {
    const { numbers } = this;
    numbers[intoAt] = first;
    numbers[variableAt] = variable.ref as number;
    for (let slot = 0; slot < 3; slot++) numbers[slotsAt + slot] = (slots[slot]?.ref ?? 0) as number;
    if (this.#cached?.step !== step || this.#cached.scale !== scale) {
      this.#cached = { step, scale };
      numbers[kindAt] = kinds.indexOf(step.kind === 'momentum' && step.nesterov ? 'nesterov' : step.kind);
      numbers.set(ruleOf(step, scale), ruleAt);
    }
    if (reduced instanceof Float32Array) {
      numbers[sumAt] = 0;
      numbers[lengthAt] = reduced.length;
      return reduced;
    }
    numbers[sumAt] = reduced.ref as number;
    numbers[lengthAt] = elementsOf(reduced.shape);
    return undefined;
  }
}

/** The fields of UpdateRule in addon/host/formulas.h, in their order. */
function ruleOf(step: UpdateStep, scale: number): number[] {
  const none: Partial<Extract<OptimizerStep, { kind: 'adam' }>> & { decay?: number; momentum?: number } = {};
  const { learningRate = 0, epsilon = 0, beta1 = 0, beta2 = 0, momentum = beta1, decay = beta2 } = { ...none, ...step };
  const { clipNorm = Infinity, clipValue = Infinity, l2 = 0, weightDecay = 0, step: at = 1 } = { ...none, ...step };
  const isLamb = step.kind === 'lamb' || step.kind === 'lambNorms';
  return [
    scale,
    learningRate,
    momentum,
    decay,
    epsilon,
    1 / (1 - beta1 ** at),
    1 / (1 - beta2 ** at),
    clipNorm,
    clipValue,
    l2,
    isLamb ? 1 : 1 - learningRate * weightDecay,
    isLamb ? weightDecay : 0,
    Number(optionOf(step)),
  ];
}

function optionOf(step: UpdateStep): boolean {
  if ('starts' in step) return step.starts;
  return 'centered' in step && step.centered;
}
