import type { OptimizerStep } from '../../engine/updates.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { Graph, Variable } from '../../graph/graph.ts';
import { matchesPattern } from '../../graph/weight-names.ts';
import type { Pass, Passes } from '../../memory/event.ts';
import type { OptimizerOptions } from '../../program/define.ts';

/** The epsilon of TensorFlow.js's optimizers. */
const defaultEpsilon = 1e-7;

/** Lists the optimizer's passes over the gradients. Clipping by norm adds a pass that computes the norm. */
export function passesOf({ clip }: Pick<OptimizerOptions, 'clip'>): Passes {
  return {
    all: clip !== undefined && 'globalNorm' in clip ? ['gradientNorm'] : [],
    perVariable: clip !== undefined && 'norm' in clip ? ['gradientNorm', 'update'] : ['update'],
  };
}

export function clipsByNorm({ clip }: Pick<OptimizerOptions, 'clip'>): boolean {
  return clip !== undefined && !('value' in clip);
}

/**
 * The engine operation for each optimizer pass. The `gradientNorm` operation adds a gradient to a running norm. To
 * reset that norm first, the caller sets the operation's `starts` field.
 */
export type OptimizerOps = Readonly<Record<Pass, OptimizerStep>>;

/** @param updates the number of optimizer updates that have already been applied */
export function optimizerOps(
  settings: OptimizerOptions,
  updates: number,
  learningRate: number,
  decays: boolean,
): OptimizerOps {
  const base = formula(settings, learningRate, updates + 1);
  const update: OptimizerStep = { ...base, ...clipping(settings), ...(decays && decaying(settings)) };
  return { update, gradientNorm: { kind: 'gradientNorm', starts: false } };
}

function formula(settings: OptimizerOptions, learningRate: number, step: number): OptimizerStep {
  switch (settings.kind) {
    case 'sgd':
      return { kind: 'sgd', learningRate };
    case 'momentum':
      return { kind: 'momentum', learningRate, momentum: settings.momentum, nesterov: settings.nesterov ?? false };
    case 'rmsprop': {
      const { kind, decay = 0.9, momentum = 0, centered = false, epsilon = defaultEpsilon } = settings;
      return { kind, learningRate, decay, momentum, centered, epsilon };
    }
    case 'adagrad':
      return { kind: 'adagrad', learningRate, epsilon: defaultEpsilon };
    case 'adam':
    case 'adamw': {
      const { kind, beta1 = 0.9, beta2 = 0.999, epsilon = epsilons[kind] } = settings;
      return { kind: 'adam', learningRate, beta1, beta2, epsilon, step };
    }
  }
}

const epsilons = { adam: defaultEpsilon, adamw: 1e-8 } as const;

function clipping({ clip }: OptimizerOptions): { clipValue?: number; clipNorm?: number } {
  if (clip === undefined) return {};
  if ('value' in clip) return { clipValue: clip.value };
  return { clipNorm: 'norm' in clip ? clip.norm : clip.globalNorm };
}

/** Whether the weight decay is decoupled from the gradient, as in AdamW. */
const isDecoupled = ({ kind }: OptimizerOptions) => kind === 'adamw';

function decaying(settings: OptimizerOptions): { l2?: number; weightDecay?: number } {
  const { weightDecay = isDecoupled(settings) ? 0.01 : 0 } = settings;
  const rate = typeof weightDecay === 'number' ? weightDecay : weightDecay.rate;
  if (rate === 0) return {};
  return isDecoupled(settings) ? { weightDecay: rate } : { l2: rate };
}

/** Whether weight decay applies to this weight. */
export function mayDecay(
  { weightDecay }: OptimizerOptions,
  { name, shape }: Pick<Variable, 'name' | 'shape'>,
): boolean {
  const except = typeof weightDecay === 'object' ? (weightDecay.except ?? []) : [];
  // Vectors are exempt from weight decay. In a mixture of experts, the bias vectors of all experts are stacked in one
  // matrix, so they must be recognized by name instead of by shape.
  if (except === 'vectors') return shape.length > 1 && !name.endsWith('_bias');
  return !except.some((pattern) => matchesPattern(pattern, name));
}

/** Throws {@link ProgramError} if a pattern in `weightDecay.except` matches no trainable weight. */
export function checkWeightDecayPatterns(
  { weightDecay }: OptimizerOptions,
  { variables }: Pick<Graph, 'variables'>,
): void {
  if (typeof weightDecay !== 'object' || weightDecay.except === 'vectors') return;
  const names = variables.flatMap(({ kind, name }) => (kind === 'trained' ? [name] : []));
  const unmatched = (weightDecay.except ?? []).filter(
    (pattern) => !names.some((name) => matchesPattern(pattern, name)),
  );
  if (unmatched.length === 0) return;
  const few = names.length > 8 ? [...names.slice(0, 8), '…'] : names;
  throw new ProgramError(
    'badOptimizer',
    `optimizer returned wrong settings: weightDecay.except has ${unmatched.join(', ')}, but the trained weights are ${few.join(', ')}`,
  );
}
