import { elementsOf } from '../../../tensor.ts';
import type { OptimizerStep } from '../../../updates.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import {
  add,
  and,
  clamp,
  compare,
  div,
  finite,
  materialize,
  max,
  mul,
  reshape,
  rsqrt,
  select,
  sqrt,
  square,
  sub,
  sum,
  unstack,
} from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';

type UpdateStep = Exclude<OptimizerStep, { kind: 'gradientNorm' }>;
type StepOf<Kind> = Extract<UpdateStep, { kind: Kind }>;

interface State {
  slots: Tensor[];
  gradient: Tensor;
  learningRate: Tensor;
  /** Adam's bias corrections, 1 / (1 − βᵗ). */
  corrections: [Tensor, Tensor];
}

/** The amount to subtract from the variable, followed by the new optimizer state tensors (slots). */
type Update = [Tensor, ...Tensor[]];

const foldedParts = 16;
const minFoldedElements = 2 ** 16;

/**
 * XLA on CPUs would store all squares, and add them without vector instructions. So the parts of a large tensor are
 * first added elementwise, which is one vectorized pass.
 */
function squaredNormOf(x: Tensor, { platform }: Context): Tensor {
  const elements = elementsOf(x.shape);
  const squares = square(f32(x));
  if (platform !== 'cpu' || elements < minFoldedElements || elements % foldedParts !== 0) return sum(squares);
  return sum(materialize(sum(reshape(squares, [foldedParts, elements / foldedParts]), [0])));
}

function movingAverage(average: Tensor, current: Tensor, decay: number): Tensor {
  return add(mul(average, decay), mul(current, 1 - decay));
}

function rmsprop({ slots, gradient, learningRate }: State, step: StepOf<'rmsprop'>): Update {
  const squares = movingAverage(slots[0] as Tensor, square(gradient), step.decay);
  const center = step.centered ? movingAverage(slots[1] as Tensor, gradient, step.decay) : undefined;
  const variance = center === undefined ? squares : max(sub(squares, square(center)), 0);
  const averages = center === undefined ? [squares] : [squares, center];
  const change = mul(mul(learningRate, gradient), rsqrt(add(variance, step.epsilon)));
  if (step.momentum === 0) return [change, ...averages];
  const velocity = add(mul(slots[averages.length] as Tensor, step.momentum), change);
  return [velocity, ...averages, velocity];
}

function adam({ slots, gradient, learningRate, corrections }: State, step: StepOf<'adam'>): Update {
  const m = movingAverage(slots[0] as Tensor, gradient, step.beta1);
  const v = movingAverage(slots[1] as Tensor, square(gradient), step.beta2);
  const direction = div(mul(m, corrections[0]), add(sqrt(mul(v, corrections[1])), step.epsilon));
  return [mul(learningRate, direction), m, v];
}

function updateRule(state: State, step: UpdateStep): Update {
  const { slots, gradient, learningRate } = state;
  switch (step.kind) {
    case 'sgd':
      return [mul(learningRate, gradient)];
    case 'momentum': {
      const velocity = add(mul(slots[0] as Tensor, step.momentum), gradient);
      return [mul(learningRate, step.nesterov ? add(gradient, mul(velocity, step.momentum)) : velocity), velocity];
    }
    case 'adagrad': {
      const squares = add(slots[0] as Tensor, square(gradient));
      return [mul(mul(learningRate, gradient), rsqrt(add(squares, step.epsilon))), squares];
    }
    case 'rmsprop':
      return rmsprop(state, step);
    case 'adam':
      return adam(state, step);
  }
}

/**
 * Applies the formulas of tfjs/optimizer.ts in float32. Returns the new variable and its optimizer state (`slots`).
 * `scalars` holds the learning rate, the gradient scale and Adam's two bias corrections. `squaredNorm` is the squared
 * gradient norm before scaling. If a gradient element is not finite, the variable's element becomes NaN. A later check
 * of the variable finds the NaN, so the update needs no extra reduction to check the gradient.
 */
function applyOptimizer(
  inputs: Inputs<'variable' | 'gradient' | 'scalars', 'squaredNorm'> & { slots?: Tensor[] },
  { step }: { step: UpdateStep },
): Tensor[] {
  const { variable, squaredNorm } = inputs;
  const [learningRate, scale, ...corrections] = unstack(inputs.scalars, 0) as [Tensor, Tensor, Tensor, Tensor];
  const slots = (inputs.slots ?? []).map((slot) => reshape(slot, variable.shape));
  const unclipped = mul(reshape(inputs.gradient, variable.shape), scale);
  let gradient = unclipped;
  if (step.clipNorm !== undefined) {
    const norm = mul(sqrt(squaredNorm as Tensor), scale);
    gradient = mul(gradient, select(and(finite(norm), compare(norm, '>', step.clipNorm)), div(step.clipNorm, norm), 1));
  }
  if (step.clipValue !== undefined) gradient = clamp(gradient, -step.clipValue, step.clipValue);
  if (step.l2) gradient = add(gradient, mul(variable, step.l2));
  const [change, ...newSlots] = updateRule({ slots, gradient, learningRate, corrections }, step);
  // Subtract the weight decay. Multiplying by 1 − learningRate × weightDecay would lose too many digits in float32.
  const decay = step.weightDecay ? mul(variable, mul(learningRate, step.weightDecay)) : 0;
  return [select(finite(unclipped), sub(variable, add(change, decay)), NaN), ...newSlots];
}

export const optimizers: Lowerings = {
  ApplyOptimizer: applyOptimizer,
  SquaredNorm: ({ tensors }: { tensors: Tensor[] }, _, context) =>
    tensors.map((x) => squaredNormOf(x, context)).reduce(add),
};
