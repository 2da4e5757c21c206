import { type LayersModel, type Tensor, tf, type Variable } from '../../worker/engine/tf.ts';
import { weightOrigins } from '../../worker/graph/named-weights.ts';
import { layerTree } from '../../worker/layers/layer-tree.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';
import { referenceOptimizer, type Updated } from './reference-optimizer.ts';
import { allSteps, type Outcome } from './train.ts';

type Gradients = ReadonlyMap<string, Tensor>;

/** The weights of a model, keyed by their Hayate names. */
export interface ModelWeights {
  weights: ReadonlyMap<string, Variable>;
  constraints: ReadonlyMap<string, Updated['constraint']>;
  trainable: readonly string[];
}

export interface LossAndGradients {
  loss: number;
  gradients: Gradients;
}

export function modelWeights(model: LayersModel): ModelWeights {
  const origins = weightOrigins(layerTree(model));
  const layerWeights = model.weights as unknown as { val: Variable; constraint: Updated['constraint'] }[];
  const named = layerWeights.map(({ val, constraint }) => {
    const { name = '', trainable = false } = origins.get(val.dataId) ?? {};
    return { name, trainable, val, constraint };
  });
  return {
    weights: new Map(named.map(({ name, val }) => [name, val])),
    trainable: named.flatMap((weight) => (weight.trainable ? [weight.name] : [])),
    constraints: new Map(named.map(({ name, constraint }) => [name, constraint])),
  };
}

/** Trains with TensorFlow.js ops and optimizers only. `gradientsAt` supplies the gradients of each pass. */
export function referenceLoop(
  { weights, constraints }: ModelWeights,
  settings: OptimizerOptions,
  steps: number,
  gradientsAt: (pass: number) => LossAndGradients,
  microBatches = 1,
): Omit<Outcome, 'metrics'> {
  const update = referenceOptimizer(settings, allSteps);
  for (const variable of weights.values()) assign(variable, numbersOf(variable));
  const losses: number[] = [];
  let first: Gradients | undefined;
  for (let step = 0; step < steps; step++) {
    const sums = new Map<string, Tensor>();
    let lossSum = 0;
    for (let index = 0; index < microBatches; index++) {
      const { loss, gradients } = gradientsAt(step * microBatches + index);
      lossSum += loss;
      for (const [name, gradient] of gradients) sums.set(name, tf.add(gradient, sums.get(name) ?? 0));
    }
    losses.push(lossSum / microBatches);
    first ??= sums;
    const updated = [...sums].map(([name, sum]): Updated => {
      const variable = weights.get(name) as Variable;
      return { name, variable, gradient: tf.div(sum, microBatches), constraint: constraints.get(name) ?? null };
    });
    update(updated, step);
  }
  const read = (tensors: Gradients) => new Map([...tensors].map(([name, tensor]) => [name, numbersOf(tensor)]));
  return { losses, gradients: read(first ?? new Map()), weights: read(weights) };
}

/** Differentiates `lossOf` with the TensorFlow.js gradient tape. */
export function tapeGradients({ weights, trainable }: ModelWeights, lossOf: () => Tensor): LossAndGradients {
  const variables = trainable.map((name) => weights.get(name) as Variable);
  const { value, grads } = tf.variableGrads(lossOf as never, variables);
  const gradients = trainable.map((name, at) => [name, grads[variables[at]?.name ?? ''] as Tensor] as const);
  return { loss: numbersOf(value)[0] as number, gradients: new Map(gradients.filter(([, gradient]) => gradient)) };
}

export const numbersOf = (tensor: Tensor): Float64Array => Float64Array.from(tensor.dataSync());

export const assign = (variable: Variable, values: Float64Array): void =>
  tf.tidy(() => variable.assign(tf.tensor(values as never, variable.shape)));
