import { type LayersModel, type Tensor, tf, type Variable } from '../../worker/engine/tf.ts';
import { weightOrigins } from '../../worker/graph/model.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import { plainOptimizer, type Updated } from './plain-optimizer.ts';
import { allSteps, type Outcome } from './trained.ts';

type Gradients = ReadonlyMap<string, Tensor>;

/** What a model holds, by the names that weights have in a training. */
export interface Held {
  weights: ReadonlyMap<string, Variable>;
  constraints: ReadonlyMap<string, Updated['constraint']>;
  trainable: readonly string[];
}

/** A loss and its gradients. */
export interface Slope {
  loss: number;
  gradients: Gradients;
}

export function heldBy(model: LayersModel): Held {
  const origins = weightOrigins(model);
  const held = model.weights as unknown as { val: Variable; constraint: Updated['constraint'] }[];
  const named = held.map(({ val, constraint }) => {
    const { name = '', trainable = false } = origins.get(val.dataId) ?? {};
    return { name, trainable, val, constraint };
  });
  return {
    weights: new Map(named.map(({ name, val }) => [name, val])),
    trainable: named.flatMap((weight) => (weight.trainable ? [weight.name] : [])),
    constraints: new Map(named.map(({ name, constraint }) => [name, constraint])),
  };
}

/** Trains by TensorFlow.js's ops and optimizers alone, with the gradients that `slopeAt` returns for a step. */
export function descend(
  { weights, constraints }: Held,
  settings: OptimizerOptions,
  steps: number,
  slopeAt: (step: number) => Slope,
): Omit<Outcome, 'metrics'> {
  const { gradientAccumulationSteps = 1 } = settings;
  const update = plainOptimizer(settings, allSteps);
  for (const variable of weights.values()) assign(variable, numbersOf(variable));
  const losses: number[] = [];
  let first: Gradients | undefined;
  let sums: Gradients = new Map();
  for (let step = 0; step < steps; step++) {
    const { loss, gradients } = slopeAt(step);
    losses.push(loss);
    const before = sums;
    sums = new Map([...gradients].map(([name, gradient]) => [name, tf.add(gradient, before.get(name) ?? 0)]));
    const count = (step % gradientAccumulationSteps) + 1;
    if (count < gradientAccumulationSteps && step + 1 < allSteps) continue;
    first ??= sums;
    const updated = [...sums].map(([name, sum]): Updated => {
      const variable = weights.get(name) as Variable;
      return { name, variable, gradient: tf.div(sum, count), constraint: constraints.get(name) ?? null };
    });
    update(updated, step + 1 - count);
    sums = new Map();
  }
  const read = (tensors: Gradients) => new Map([...tensors].map(([name, tensor]) => [name, numbersOf(tensor)]));
  return { losses, gradients: read(first ?? new Map()), weights: read(weights) };
}

/** The slope of `lossOf` by TensorFlow.js's tape. */
export function taped({ weights, trainable }: Held, lossOf: () => Tensor): Slope {
  const variables = trainable.map((name) => weights.get(name) as Variable);
  const { value, grads } = tf.variableGrads(lossOf as never, variables);
  const gradients = trainable.map((name, at) => [name, grads[variables[at]?.name ?? ''] as Tensor] as const);
  return { loss: numbersOf(value)[0] as number, gradients: new Map(gradients.filter(([, gradient]) => gradient)) };
}

export const numbersOf = (tensor: Tensor): Float64Array => Float64Array.from(tensor.dataSync());

export const assign = (variable: Variable, values: Float64Array): void =>
  tf.tidy(() => variable.assign(tf.tensor(values as never, variable.shape)));
