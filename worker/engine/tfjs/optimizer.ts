import type { OptimizerStep } from '../updates.ts';
import { clipFactor, Norms, trustRatio } from './norms.ts';

type Numbers = Float32Array | Float64Array;
type StepOf<K extends OptimizerStep['kind']> = Extract<OptimizerStep, { kind: K }>;

const blockElements = 4096;

/** See `Updates.update`. Computes in float64. Returns false for a non-finite gradient. */
export function applyUpdate(
  variable: Float32Array,
  slots: readonly Float32Array[],
  reduced: Float32Array,
  scale: number,
  step: OptimizerStep,
  norms: Norms = new Norms(),
): boolean {
  const measures = step.kind === 'gradientNorm' || step.kind === 'lambNorms';
  if (measures && step.starts) norms.start(step.kind);
  if (step.kind === 'lamb') return lamb(variable, slots, step, norms);
  const { clipNorm, clipValue, l2, weightDecay } = step;
  if (!measures && (clipNorm ?? clipValue ?? l2 ?? weightDecay) === undefined) {
    return formula(variable, slots, reduced, scale, step, norms);
  }
  const factor = clipNorm === undefined ? 1 : clipFactor(norms.gradient, clipNorm);
  const prepared = new Float64Array(Math.min(blockElements, variable.length));
  let finite = true;
  for (let first = 0; first < variable.length; first += blockElements) {
    const part = (whole: Float32Array) => whole.subarray(first, first + blockElements);
    const own = part(variable);
    const gradient = prepared.subarray(0, own.length);
    finite = prepare(gradient, own, part(reduced), scale, factor, step) && finite;
    formula(own, slots.map(part), gradient, 1, step, norms);
  }
  return finite;
}

/** Sets `variable` to `reduced` × `scale`. Returns false if the result is not finite. */
export function applyMean(variable: Float32Array, reduced: Float32Array, scale: number): boolean {
  let check = 0;
  for (let i = 0; i < variable.length; i++) {
    const mean = (reduced[i] as number) * scale;
    check += mean - mean;
    variable[i] = mean;
  }
  return check === 0;
}

/** Applies clipping, L2 and weight decay, and writes the resulting gradient to `target`. */
function prepare(
  target: Float64Array,
  variable: Float32Array,
  reduced: Float32Array,
  scale: number,
  factor: number,
  step: OptimizerStep,
): boolean {
  const { clipValue = Infinity, l2 = 0, weightDecay = 0 } = step;
  const rate = 'learningRate' in step && step.kind !== 'lambNorms' ? step.learningRate : 0;
  const kept = 1 - rate * weightDecay;
  let check = 0;
  for (let i = 0; i < target.length; i++) {
    const own = variable[i] as number;
    const gradient = (reduced[i] as number) * scale;
    check += gradient - gradient;
    target[i] = Math.max(-clipValue, Math.min(clipValue, gradient * factor)) + l2 * own;
    if (kept !== 1) variable[i] = own * kept;
  }
  return check === 0;
}

function formula(
  variable: Float32Array,
  slots: readonly Float32Array[],
  gradient: Numbers,
  scale: number,
  step: Exclude<OptimizerStep, { kind: 'lamb' }>,
  norms: Norms,
): boolean {
  const [first, second] = slots as [Float32Array, Float32Array];
  switch (step.kind) {
    case 'sgd':
      return sgd(variable, gradient, scale, step.learningRate);
    case 'momentum':
      return momentum(variable, first, gradient, scale, step);
    case 'rmsprop':
      return rmsprop(variable, slots, gradient, scale, step);
    case 'adagrad':
      return adagrad(variable, first, gradient, scale, step);
    case 'adam':
      return adam(variable, first, second, gradient, scale, step);
    case 'gradientNorm':
      norms.gradient = norms.plus(norms.gradient, gradient.length, (i) => gradient[i] as number);
      return true;
    case 'lambNorms':
      moments(first, second, gradient, step);
      norms.variable = norms.plus(norms.variable, variable.length, (i) => variable[i] as number);
      norms.change = norms.plus(norms.change, variable.length, changeOf(variable, first, second, step));
      return true;
  }
}

function sgd(variable: Float32Array, reduced: Numbers, scale: number, rate: number): boolean {
  let check = 0;
  for (let i = 0; i < variable.length; i++) {
    const gradient = (reduced[i] as number) * scale;
    check += gradient - gradient;
    variable[i] = (variable[i] as number) - rate * gradient;
  }
  return check === 0;
}

function momentum(
  variable: Float32Array,
  velocity: Float32Array,
  reduced: Numbers,
  scale: number,
  { learningRate, momentum, nesterov }: StepOf<'momentum'>,
): boolean {
  let check = 0;
  for (let i = 0; i < variable.length; i++) {
    const gradient = (reduced[i] as number) * scale;
    check += gradient - gradient;
    const next = momentum * (velocity[i] as number) + gradient;
    velocity[i] = next;
    variable[i] = (variable[i] as number) - learningRate * (nesterov ? gradient + momentum * next : next);
  }
  return check === 0;
}

/**
 * Matches TensorFlow.js, except that the centered variant adds epsilon to the variance, like Keras. TensorFlow.js
 * subtracts it, which yields NaN for a weight whose gradient stays 0.
 */
function rmsprop(
  variable: Float32Array,
  [squares, ...others]: readonly Float32Array[],
  reduced: Numbers,
  scale: number,
  { learningRate, decay, momentum, centered, epsilon }: StepOf<'rmsprop'>,
): boolean {
  const means = centered ? others[0] : undefined;
  const velocity = momentum > 0 ? others.at(-1) : undefined;
  let check = 0;
  for (let i = 0; i < variable.length; i++) {
    const gradient = (reduced[i] as number) * scale;
    check += gradient - gradient;
    let spread = decay * (squares?.[i] as number) + (1 - decay) * gradient * gradient;
    (squares as Float32Array)[i] = spread;
    if (means !== undefined) {
      const mean = decay * (means[i] as number) + (1 - decay) * gradient;
      means[i] = mean;
      spread = Math.max(0, spread - mean * mean);
    }
    let change = (learningRate * gradient) / Math.sqrt(spread + epsilon);
    if (velocity !== undefined) {
      change = momentum * (velocity[i] as number) + change;
      velocity[i] = change;
    }
    variable[i] = (variable[i] as number) - change;
  }
  return check === 0;
}

function adagrad(
  variable: Float32Array,
  squares: Float32Array,
  reduced: Numbers,
  scale: number,
  { learningRate, epsilon }: StepOf<'adagrad'>,
): boolean {
  let check = 0;
  for (let i = 0; i < variable.length; i++) {
    const gradient = (reduced[i] as number) * scale;
    check += gradient - gradient;
    const next = (squares[i] as number) + gradient * gradient;
    squares[i] = next;
    variable[i] = (variable[i] as number) - (learningRate * gradient) / Math.sqrt(next + epsilon);
  }
  return check === 0;
}

function adam(
  variable: Float32Array,
  first: Float32Array,
  second: Float32Array,
  reduced: Numbers,
  scale: number,
  { learningRate, beta1, beta2, epsilon, step }: StepOf<'adam'>,
): boolean {
  const firstCorrection = 1 / (1 - beta1 ** step);
  const secondCorrection = 1 / (1 - beta2 ** step);
  let check = 0;
  for (let i = 0; i < variable.length; i++) {
    const gradient = (reduced[i] as number) * scale;
    check += gradient - gradient;
    const m = beta1 * (first[i] as number) + (1 - beta1) * gradient;
    const v = beta2 * (second[i] as number) + (1 - beta2) * gradient * gradient;
    first[i] = m;
    second[i] = v;
    const change = (m * firstCorrection) / (Math.sqrt(v * secondCorrection) + epsilon);
    variable[i] = (variable[i] as number) - learningRate * change;
  }
  return check === 0;
}

function moments(
  first: Float32Array,
  second: Float32Array,
  gradients: Numbers,
  { beta1, beta2 }: StepOf<'lambNorms'>,
): void {
  for (let i = 0; i < first.length; i++) {
    const gradient = gradients[i] as number;
    first[i] = beta1 * (first[i] as number) + (1 - beta1) * gradient;
    second[i] = beta2 * (second[i] as number) + (1 - beta2) * gradient * gradient;
  }
}

/** The LAMB update before scaling by the trust ratio: the Adam update plus weight decay. */
function changeOf(
  variable: Float32Array,
  first: Float32Array,
  second: Float32Array,
  { beta1, beta2, epsilon, step, weightDecay = 0 }: StepOf<'lamb' | 'lambNorms'>,
): (i: number) => number {
  const firstCorrection = 1 / (1 - beta1 ** step);
  const secondCorrection = 1 / (1 - beta2 ** step);
  return (i) =>
    ((first[i] as number) * firstCorrection) / (Math.sqrt((second[i] as number) * secondCorrection) + epsilon) +
    weightDecay * (variable[i] as number);
}

function lamb(
  variable: Float32Array,
  [first, second]: readonly Float32Array[],
  step: StepOf<'lamb'>,
  norms: Norms,
): boolean {
  const change = changeOf(variable, first as Float32Array, second as Float32Array, step);
  const rate = step.learningRate * trustRatio(norms);
  for (let i = 0; i < variable.length; i++) variable[i] = (variable[i] as number) - rate * change(i);
  return true;
}
