import type { Training } from '../../worker/compile/build.ts';
import { withRandom } from '../../worker/engine/random.ts';
import { type LayersModel, type Tensor, tf, type Variable } from '../../worker/engine/tf.ts';
import { drawInto } from '../../worker/graph/draw.ts';
import { completeNormalizations } from '../../worker/graph/gradients/batch-norm.ts';
import { regularized } from '../../worker/graph/loss/loss.ts';
import { buildModel } from '../../worker/graph/model.ts';
import { stockLossOf } from '../../worker/graph/stock/stock-loss.ts';
import type { Batch } from '../../worker/program/define.ts';
import { assign, descend, type Held, heldBy, numbersOf, type Slope, taped } from './descend.ts';
import { closingActivation, type Described, secondOf } from './described.ts';
import { inDoublePrecision } from './double-precision.ts';
import { evaluated } from './evaluated.ts';
import { batchOf, programOf } from './program.ts';
import type { Outcome } from './trained.ts';
import { withFirstOfEqual } from './volume-maximum.ts';

interface Plain extends Held {
  described: Described;
  model: LayersModel;
  /** Undefined: TensorFlow.js draws random numbers itself. */
  draws: Training['graph']['draws'] | undefined;
}

/**
 * The same training by TensorFlow.js alone, its tape and its optimizer, in JavaScript and float64; only random numbers are
 * those of `draws`. Gradients are quotients of differences where its own are not to be trusted. Throws what TensorFlow.js
 * throws where it cannot train the model.
 */
export async function trainPlainly(
  described: Described,
  draws: Training['graph']['draws'] | undefined,
  steps: number,
  byDifferences: boolean,
): Promise<Outcome> {
  const { batchSize, seed } = described;
  const model = await buildModel({ program: programOf(described), parameters: {}, batchSize, seed });
  completeNormalizations(model);
  const plain = { described, model, ...heldBy(model), draws };
  try {
    const gradientsAt = (step: number) =>
      byDifferences ? differences(plain, step) : taped(plain, lossAt(plain, step));
    const run = (): Outcome => {
      const done = descend(plain, described.optimizer, steps, gradientsAt);
      return { ...done, metrics: evaluated(described, model) };
    };
    return withFirstOfEqual(() => inDoublePrecision(() => tf.tidy(() => run() as never)));
  } finally {
    model.dispose();
  }
}

/** The loss of a step's batch, as a function of the weights. */
function lossAt(plain: Plain, step: number): () => Tensor {
  const batch = batchOf(plain.described, step);
  return () => lossOf(plain, step, batch);
}

/**
 * (4 (L(w) − L(w − h)) − (L(w) − L(w − 2h))) / 2h for each element of each weight: exactly 0 where L does not depend on it, and from the left, as
 * TensorFlow.js has the slope of |w| at 0.
 */
function differences(plain: Plain, step: number): Slope {
  const { weights, trainable } = plain;
  const h = 1e-6;
  const tensor = lossAt(plain, step);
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
  // Each loss has moved the statistics of batch normalisations.
  for (const [name, values] of moved) assign(weights.get(name) as Variable, values);
  return { loss, gradients: new Map(gradients) };
}

function lossOf({ described, model, draws }: Plain, step: number, batch: Batch): Tensor {
  const prediction = withDraws(draws, { seed: described.seed, step, rank: 0 }, () =>
    predict(described, model, batch, true),
  );
  const loss = stockLossOf({ program: programOf(described), batchSize: described.batchSize }, model, batch);
  const each = [described, secondOf(described) ?? []].flat();
  return regularized(model, loss.of(each.map((one, at) => scores(one, [prediction].flat()[at] as Tensor))));
}

function predict({ input, batchSize, indicesBelow }: Described, model: LayersModel, { x }: Batch, training: boolean) {
  const dtype = indicesBelow === undefined ? 'float32' : 'int32';
  return model.apply(tf.tensor(x, [batchSize, ...input], dtype), { training }) as Tensor | Tensor[];
}

/** Logits for a cross entropy, from probabilities where the model ends with the activation that belongs to it. */
export function scores({ loss, layers }: Described, prediction: Tensor): Tensor {
  const closing = closingActivation(layers);
  if (loss.endsWith('oftmaxCrossEntropy') && closing === 'softmax') return tf.log(prediction);
  if (loss !== 'sigmoidCrossEntropy' || closing !== 'sigmoid') return prediction;
  return tf.log(tf.div(prediction, tf.sub(1, prediction)));
}

/** Runs `body` with the random tensors of TensorFlow.js replaced by a step's draws. */
function withDraws<T>(draws: Plain['draws'], at: Parameters<typeof drawInto>[2], body: () => T): T {
  const backend = tf.backend() as unknown as { write: (values: ArrayLike<number>, ...rest: unknown[]) => object };
  const write = backend.write.bind(backend);
  let [drawn, pending] = [0, false];
  backend.write = (values, ...rest) => {
    if (!pending) return write(values, ...rest);
    pending = false;
    const draw = draws?.[drawn];
    if (draws === undefined) return write(values, ...rest);
    if (draw === undefined)
      throw new RangeError(`${drawn + 1} tensors are random, and ${draws.length} where it was captured`);
    const target = new Float32Array(values.length);
    drawInto(draw, drawn, at, target);
    drawn += 1;
    return write(target, ...rest);
  };
  const random = () => {
    pending = true;
    return 0.5;
  };
  try {
    return withRandom(random, body);
  } finally {
    Reflect.deleteProperty(backend, 'write');
  }
}
