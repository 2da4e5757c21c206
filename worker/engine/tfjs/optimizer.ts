import { allFinite } from '../tensor.ts';
import type { OptimizerStep } from '../updates.ts';

type StepOf<K extends OptimizerStep['kind']> = Extract<OptimizerStep, { kind: K }>;

/** Accumulates the squared gradient norm for clipping. Elements are added in order, so the sum is reproducible. */
export class Norms {
  gradient = 0;
}

/** Matching slices of a variable, its optimizer state and its gradient. A block is small enough for the CPU cache. */
interface Block {
  variable: Float32Array;
  slots: readonly Float32Array[];
  gradient: Float64Array;
}

const gradientBlock = new Float64Array(4096);

/** See `Updates.update`. Computes in float64. Returns false for a non-finite gradient. */
export function applyUpdate(
  variable: Float32Array,
  slots: readonly Float32Array[],
  reduced: Float32Array,
  scale: number,
  step: OptimizerStep,
  norms: Norms = new Norms(),
): boolean {
  if (step.kind === 'gradientNorm' && step.starts) norms.gradient = 0;
  for (let first = 0; first < variable.length; first += gradientBlock.length) {
    const part = (whole: Float32Array) => whole.subarray(first, first + gradientBlock.length);
    const gradient = gradientBlock.subarray(0, variable.length - first);
    for (let i = 0; i < gradient.length; i++) gradient[i] = reduced[first + i]! * scale;
    if (!allFinite(gradient)) return false;
    const block = { variable: part(variable), slots: slots.map(part), gradient };
    transform(block, step, norms);
    applyRule(block, step, norms);
  }
  return true;
}

/** Sets `variable` to `reduced` × `scale`. Returns false if the result is not finite. */
export function applyMean(variable: Float32Array, reduced: Float32Array, scale: number): boolean {
  for (let i = 0; i < variable.length; i++) variable[i] = reduced[i]! * scale;
  return allFinite(variable);
}

function transform({ variable, gradient }: Block, step: OptimizerStep, norms: Norms): void {
  const { clipNorm = Infinity, clipValue, l2, weightDecay } = step;
  const norm = Math.sqrt(norms.gradient);
  const { length } = gradient;
  if (norm > clipNorm) for (let i = 0; i < length; i++) gradient[i]! *= clipNorm / norm;
  if (clipValue) for (let i = 0; i < length; i++) gradient[i] = Math.max(-clipValue, Math.min(clipValue, gradient[i]!));
  if (l2) for (let i = 0; i < length; i++) gradient[i]! += l2 * variable[i]!;
  if (!weightDecay || step.kind === 'gradientNorm') return;
  const kept = 1 - step.learningRate * weightDecay;
  for (let i = 0; i < length; i++) variable[i]! *= kept;
}

function applyRule(block: Block, step: OptimizerStep, norms: Norms): void {
  const { variable, gradient } = block;
  switch (step.kind) {
    case 'sgd':
      for (let i = 0; i < variable.length; i++) variable[i]! -= step.learningRate * gradient[i]!;
      return;
    case 'momentum':
      return momentum(block, step);
    case 'rmsprop':
      return rmsprop(block, step);
    case 'adagrad':
      return adagrad(block, step);
    case 'adam':
      return adam(block, step);
    case 'gradientNorm':
      for (let i = 0; i < gradient.length; i++) norms.gradient += gradient[i]! * gradient[i]!;
      return;
  }
}

function momentum(
  { variable, slots, gradient }: Block,
  { learningRate, momentum, nesterov }: StepOf<'momentum'>,
): void {
  const velocity = slots[0]!;
  for (let i = 0; i < variable.length; i++) {
    const next = momentum * velocity[i]! + gradient[i]!;
    velocity[i] = next;
    variable[i]! -= learningRate * (nesterov ? gradient[i]! + momentum * next : next);
  }
}

/**
 * Matches TensorFlow.js, except that centered RMSProp adds epsilon to the variance, like Keras. TensorFlow.js subtracts
 * epsilon, which yields NaN for a weight whose gradient stays 0.
 */
function rmsprop({ variable, slots, gradient }: Block, step: StepOf<'rmsprop'>): void {
  const { learningRate, decay, momentum, centered, epsilon } = step;
  const squares = slots[0]!;
  const means = slots[1]!;
  const velocity = slots.at(-1)!;
  for (let i = 0; i < variable.length; i++) {
    let spread = decay * squares[i]! + (1 - decay) * gradient[i]! * gradient[i]!;
    squares[i] = spread;
    if (centered) {
      const mean = decay * means[i]! + (1 - decay) * gradient[i]!;
      means[i] = mean;
      spread = Math.max(0, spread - mean * mean);
    }
    let change = (learningRate * gradient[i]!) / Math.sqrt(spread + epsilon);
    if (momentum > 0) {
      change += momentum * velocity[i]!;
      velocity[i] = change;
    }
    variable[i]! -= change;
  }
}

function adagrad({ variable, slots, gradient }: Block, { learningRate, epsilon }: StepOf<'adagrad'>): void {
  const squares = slots[0]!;
  for (let i = 0; i < variable.length; i++) {
    const next = squares[i]! + gradient[i]! * gradient[i]!;
    squares[i] = next;
    variable[i]! -= (learningRate * gradient[i]!) / Math.sqrt(next + epsilon);
  }
}

function adam(
  { variable, slots, gradient }: Block,
  { learningRate, beta1, beta2, epsilon, step }: StepOf<'adam'>,
): void {
  const [first, second] = slots as [Float32Array, Float32Array];
  const firstCorrection = 1 / (1 - beta1 ** step);
  const secondCorrection = 1 / (1 - beta2 ** step);
  for (let i = 0; i < variable.length; i++) {
    const m = beta1 * first[i]! + (1 - beta1) * gradient[i]!;
    const v = beta2 * second[i]! + (1 - beta2) * gradient[i]! * gradient[i]!;
    first[i] = m;
    second[i] = v;
    variable[i]! -= learningRate * ((m * firstCorrection) / (Math.sqrt(v * secondCorrection) + epsilon));
  }
}
