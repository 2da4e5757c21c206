import type { CompiledTraining } from '../../worker/compile/build.ts';
import { override } from '../../worker/engine/override.ts';
import { type LayersModel, type Tensor, tf, type Variable } from '../../worker/engine/tf.ts';
import { withOutputMasks } from '../../worker/graph/loss/masks.ts';
import { regularized } from '../../worker/graph/loss/penalties.ts';
import { buildLayers } from '../../worker/graph/model.ts';
import { sampleInto } from '../../worker/graph/random-input.ts';
import { stockLossOf } from '../../worker/graph/testing/stock-loss.ts';
import { layerTree } from '../../worker/layers/layer-tree.ts';
import type { Batch } from '../../worker/program/define.ts';
import { inDoublePrecision } from './double-precision.ts';
import { withMaxPool3dGradFix } from './max-pool-3d-grad.ts';
import { batchOf, programOf } from './program.ts';
import {
  assign,
  type LossAndGradients,
  type ModelWeights,
  modelWeights,
  numbersOf,
  referenceLoop,
  tapeGradients,
} from './reference-loop.ts';
import { referenceMetrics } from './reference-metrics.ts';
import { applyStockLayers } from './stock-layers.ts';
import { finalActivation, secondOf, type TestCase } from './test-case.ts';
import type { Outcome } from './train.ts';

interface Reference extends ModelWeights {
  testCase: TestCase;
  model: LayersModel;
  /** If undefined, TensorFlow.js generates the random numbers. */
  randomInputs: CompiledTraining['graph']['randomInputs'] | undefined;
}

/**
 * Trains the test case in float64 with the TensorFlow.js CPU backend, gradient tape and optimizers. Only the random
 * tensors come from Hayate. `byDifferences` selects finite differences, for models whose TensorFlow.js gradient is
 * unreliable. Errors from TensorFlow.js propagate.
 */
export async function trainReference(
  testCase: TestCase,
  randomInputs: CompiledTraining['graph']['randomInputs'] | undefined,
  steps: number,
  byDifferences: boolean,
): Promise<Outcome> {
  const { batchSize, seed } = testCase;
  const { model } = await buildLayers({ program: programOf(testCase), parameters: {}, batchSize, seed });
  const reference = { testCase, model, ...modelWeights(model), randomInputs };
  try {
    const gradientsAt = (step: number) =>
      byDifferences ? finiteDifferences(reference, step) : tapeGradients(reference, lossAt(reference, step));
    const run = (): Outcome => {
      const done = referenceLoop(reference, testCase.optimizer, steps, gradientsAt, testCase.microBatches);
      return { ...done, metrics: referenceMetrics(testCase, model) };
    };
    return withMaxPool3dGradFix(() => inDoublePrecision(() => tf.tidy(() => run() as never)));
  } finally {
    model.dispose();
  }
}

/** The loss of a step's batch, as a function of the weights. */
function lossAt(reference: Reference, step: number): () => Tensor {
  const batch = batchOf(reference.testCase, step);
  return () => lossOf(reference, step, batch);
}

/**
 * Second-order backward difference for every parameter: (4 (L(w) − L(w − h)) − (L(w) − L(w − 2h))) / 2h. It is exactly
 * 0 if L does not depend on w, and takes the left derivative, as TensorFlow.js does for |w| at 0.
 */
function finiteDifferences(reference: Reference, step: number): LossAndGradients {
  const { weights, trainable } = reference;
  const h = 1e-6;
  const tensor = lossAt(reference, step);
  const lossHere = () => tf.tidy(() => numbersOf(tensor())[0] as number);
  const loss = lossHere();
  const moved = [...weights].map(([name, variable]) => [name, numbersOf(variable)] as const);
  const gradients = trainable.map((name) => {
    const variable = weights.get(name) as Variable;
    const start = numbersOf(variable);
    const quotients = start.map((value, element) => {
      const fallTo = (moved: number) => {
        assign(variable, start.with(element, moved));
        return loss - lossHere();
      };
      return (4 * fallTo(value - h) - fallTo(value - 2 * h)) / (2 * h);
    });
    assign(variable, start);
    return [name, tf.tensor(quotients, variable.shape)] as const;
  });
  // Restore the batch normalization statistics, which every loss evaluation updated.
  for (const [name, values] of moved) assign(weights.get(name) as Variable, values);
  return { loss, gradients: new Map(gradients) };
}

function lossOf({ testCase, model, randomInputs }: Reference, step: number, batch: Batch): Tensor {
  const { predictions, masks } = withRandomInputs(randomInputs, { seed: testCase.seed, pass: step, rank: 0 }, () =>
    withOutputMasks(predict(testCase, model, batch, true)),
  );
  const loss = stockLossOf({ program: programOf(testCase), batchSize: testCase.batchSize }, model, batch);
  const each = [testCase, secondOf(testCase) ?? []].flat();
  return regularized(
    layerTree(model),
    loss.fn(
      each.map((one, at) => scores(one, predictions[at] as Tensor)),
      masks,
    ),
  );
}

function predict({ input, batchSize, indicesBelow }: TestCase, model: LayersModel, { x }: Batch, training: boolean) {
  const dtype = indicesBelow === undefined ? 'float32' : 'int32';
  return applyStockLayers(model, tf.tensor(x, [batchSize, ...input], dtype), training);
}

/** Converts probabilities back to logits if the model ends with the activation that matches its cross-entropy loss. */
export function scores({ loss, layers }: TestCase, prediction: Tensor): Tensor {
  const outputActivation = finalActivation(layers);
  if (loss.endsWith('oftmaxCrossEntropy') && outputActivation === 'softmax') return tf.log(prediction);
  if (loss !== 'sigmoidCrossEntropy' || outputActivation !== 'sigmoid') return prediction;
  return tf.log(tf.div(prediction, tf.sub(1, prediction)));
}

/** Runs `body` with the random tensors of TensorFlow.js replaced by the ones Hayate samples for the step. */
function withRandomInputs<T>(
  randomInputs: Reference['randomInputs'],
  at: Parameters<typeof sampleInto>[2],
  body: () => T,
): T {
  const backend = tf.backend() as unknown as { write: (values: ArrayLike<number>, ...rest: unknown[]) => object };
  const write = backend.write.bind(backend);
  let [drawn, pending] = [0, false];
  backend.write = (values, ...rest) => {
    if (!pending) return write(values, ...rest);
    pending = false;
    const draw = randomInputs?.[drawn];
    if (randomInputs === undefined) return write(values, ...rest);
    if (draw === undefined)
      throw new RangeError(
        `the model samples ${drawn + 1} random tensors, but the captured graph has ${randomInputs.length}`,
      );
    const target = new Float32Array(values.length);
    sampleInto(draw, drawn, at, target);
    drawn += 1;
    return write(target, ...rest);
  };
  const random = () => {
    pending = true;
    return 0.5;
  };
  try {
    using _random = override(Math, { random });
    return body();
  } finally {
    Reflect.deleteProperty(backend, 'write');
  }
}
