import { type Tensor, tf } from '../../engine/tf.ts';
import type { BuiltinLoss } from '../../program/loss-names.ts';
import { inputsOf, type Node, type ValueId } from '../graph.ts';
import { GraphError } from '../graph-error.ts';
import type { Recording } from '../recording.ts';
import type { Objective } from './objective.ts';

type Activation = 'Softmax' | 'Sigmoid';

/** What kind of numbers a value has, as far as the ops that made it tell. */
type Origin =
  /** Constants, random numbers, masks and indices. Combined with another origin, that one remains. */
  | 'neutral'
  /** Any numbers. Weights, batches and the results of most ops are of this kind. */
  | 'free'
  /** Results of that activation, unchanged but perhaps moved. */
  | Activation
  /** Computed from probabilities alone. `by` is the last kernel. */
  | { by: string };

/** For each cross entropy, the activation whose input (the logits) it takes. */
const activationOf: Readonly<Partial<Record<BuiltinLoss, Activation>>> = {
  softmaxCrossEntropy: 'Softmax',
  sparseSoftmaxCrossEntropy: 'Softmax',
  sigmoidCrossEntropy: 'Sigmoid',
};

/** Kernels that only move elements. */
const moving = new Set('Concat Pack Reshape ResizeNearestNeighbor Reverse Slice Tile Transpose'.split(' '));
/** Kernels that turn probabilities into logits. */
const logarithms = new Set(['Log', 'Log1p']);

/** For each output, the tensor from which its loss is computed: logits for cross entropies, otherwise the prediction. */
export function scoresOf(recording: Recording, predictions: readonly Tensor[], { terms }: Objective): Tensor[] {
  return predictions.map((prediction, output) => {
    const { fn, fromLogits } = terms.find((term) => term.output === output) ?? {};
    return typeof fn === 'string' ? scoreOf(recording, prediction, fn, fromLogits) : prediction;
  });
}

/**
 * The tensor from which a loss is computed: the prediction, or for a cross entropy the logits before the last softmax or sigmoid. If the
 * model has moved the results of that activation, the logits are moved in the same way. Throws {@link GraphError} if the model predicts
 * probabilities but the logits are unknown, since to apply another activation to them would be wrong, and if a softmax has one class only.
 */
function scoreOf(recording: Recording, prediction: Tensor, loss: BuiltinLoss, fromLogits: boolean | undefined): Tensor {
  const wanted = activationOf[loss];
  if (wanted === undefined) return prediction;
  if (wanted === 'Softmax' && prediction.shape.at(-1) === 1) {
    throw new GraphError(
      'unsupported',
      `${loss} needs a unit for each class, and the model ends with one unit, whose share is always 1; for yes or no, write sigmoidCrossEntropy`,
    );
  }
  const output = recording.valueOf(prediction);
  const origin = originsOf(recording).get(output) ?? 'free';
  const closing = wanted.toLowerCase();
  if (origin === 'free' || origin === 'neutral') {
    if (fromLogits !== false) return prediction;
    throw new GraphError(
      'unsupported',
      `the loss takes probabilities, as Keras's cross entropies do by default, but the model does not end with a ${closing}; ` +
        `give its last layer activation: '${closing}', or write loss: { fn: …, fromLogits: true }`,
    );
  }
  if (fromLogits === true && origin === wanted) {
    const problem = `the loss has fromLogits: true, but the model ends with a ${closing} and predicts probabilities`;
    throw new GraphError('unsupported', `${problem}; remove either fromLogits or the activation`);
  }
  const logits = origin === wanted ? logitsBehind(recording, output, wanted) : undefined;
  if (logits !== undefined) return logits;
  const made = typeof origin === 'string' ? origin : origin.by;
  throw new GraphError(
    'unsupported',
    `the model predicts probabilities that come from ${made}, and ${loss} cannot tell their logits; ` +
      `end the model without an activation, or with a ${closing} that only changes of shape follow` +
      `${wanted === 'Softmax' ? ', which keep its classes on the last axis' : ''}, or write the loss as a function`,
  );
}

function originsOf(recording: Recording): Map<ValueId, Origin> {
  const origins = new Map<ValueId, Origin>();
  for (const { value } of [...recording.constants, ...recording.draws]) origins.set(value, 'neutral');
  for (const node of recording.nodes) {
    const inputs = inputsOf(node).map((id) => origins.get(id) ?? 'free');
    const origin = isShare(recording, node) ? { by: node.kernel } : originOf(node, inputs);
    for (const id of node.outputs) {
      origins.set(id, recording.values[id]?.dtype === 'float32' ? origin : 'neutral');
    }
  }
  return origins;
}

function originOf({ kernel, attrs }: Node, inputs: readonly Origin[]): Origin {
  if (kernel === 'Softmax' || kernel === 'Sigmoid') return kernel;
  if (inputs.every((origin) => origin === 'neutral')) return 'neutral';
  if (kernel === 'ClipByValue' && attrs['clipValueMin'] === 0 && attrs['clipValueMax'] === 1) return { by: kernel };
  if (inputs.includes('free') || logarithms.has(kernel)) return 'free';
  const [first] = inputs as [Origin];
  return moving.has(kernel) && inputs.every((origin) => origin === first) ? first : { by: kernel };
}

/** Whether a node divides numbers by their sum, as the last step of a softmax written by hand. */
function isShare(recording: Recording, { kernel, inputs }: Node): boolean {
  if (kernel !== 'RealDiv') return false;
  let divisor = recording.producerOf(inputs['b'] as ValueId);
  while (divisor?.kernel === 'Reshape') divisor = recording.producerOf(divisor.inputs['x'] as ValueId);
  return divisor?.kernel === 'Sum' && divisor.inputs['x'] === inputs['a'];
}

/**
 * Moves the inputs of the activation as the model has moved its results, up to the value `id`. Undefined if the rows of a softmax do not
 * stay together.
 */
function logitsBehind(recording: Recording, id: ValueId, activation: Activation): Tensor | undefined {
  const node = recording.producerOf(id) as Node;
  if (node.kernel === activation) return recording.tensorOf(inputsOf(node)[0] as ValueId);
  const shapeOf = (value: ValueId) => recording.values[value]?.shape ?? [];
  const inputs = inputsOf(node);
  if (activation === 'Softmax' && !keepsRows(node, shapeOf(inputs[0] as ValueId), shapeOf(id))) return undefined;
  const moved = inputs.map((input) => logitsBehind(recording, input, activation));
  if (moved.includes(undefined)) return undefined;
  const named = 'tensors' in node.inputs ? moved : { [Object.keys(node.inputs)[0] as string]: moved[0] };
  return tf.engine().runKernel<Tensor>(node.kernel, named as never, node.attrs as never);
}

/** Whether the last axis stays the last and keeps all its elements. */
function keepsRows({ kernel, attrs }: Node, from: readonly number[], to: readonly number[]): boolean {
  if (kernel === 'Transpose') return (attrs['perm'] as number[]).at(-1) === from.length - 1;
  if (kernel === 'Pack') return ((attrs['axis'] as number) + to.length) % to.length !== from.length;
  return from.at(-1) === to.at(-1);
}
