import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import type { BuiltinLoss } from '../../program/loss-names.ts';
import { inputsOf, type Node, type ValueId } from '../graph.ts';
import type { Recording } from '../recording.ts';
import type { Objective } from './objective.ts';

type Activation = 'Softmax' | 'Sigmoid';

/** Whether a value holds probabilities, as inferred from the ops that produced it. */
type Origin =
  /** Constants, random inputs, masks and indices. They do not affect whether an op's result counts as probabilities. */
  | 'neutral'
  /** Unconstrained values: weights, batches and the results of most ops. */
  | 'free'
  /** The output of a softmax or sigmoid, possibly rearranged. */
  | Activation
  /** A value that is computed only from probabilities. `by` names the kernel that produced the value. */
  | { by: string };

/** The activation that each cross-entropy loss applies to its logits. */
const activationOf: Readonly<Partial<Record<BuiltinLoss, Activation>>> = {
  softmaxCrossEntropy: 'Softmax',
  sparseSoftmaxCrossEntropy: 'Softmax',
  sigmoidCrossEntropy: 'Sigmoid',
};

const moving = new Set('Concat Pack Reshape ResizeNearestNeighbor Reverse Slice Tile Transpose'.split(' '));
const logarithms = new Set(['Log', 'Log1p']);

/** Returns what the loss takes for each model output: logits for a cross-entropy loss, and otherwise the prediction. */
export function scoresOf(recording: Recording, predictions: readonly Tensor[], { terms }: Objective): Tensor[] {
  return predictions.map((prediction, output) => {
    const { fn, fromLogits } = terms.find((term) => term.output === output) ?? {};
    return typeof fn === 'string' ? scoreOf(recording, prediction, fn, fromLogits) : prediction;
  });
}

/**
 * For a cross-entropy loss, returns the logits before the model's final softmax or sigmoid. Ops that rearrange the
 * activation's output, such as reshapes, are applied to the logits too. For other losses, returns the prediction.
 * @throws GraphError if a softmax has only one class. Also throws if the model predicts probabilities whose logits
 *   cannot be recovered, because the loss would then apply the activation a second time.
 */
function scoreOf(recording: Recording, prediction: Tensor, loss: BuiltinLoss, fromLogits: boolean | undefined): Tensor {
  const expected = activationOf[loss];
  if (expected === undefined) return prediction;
  if (expected === 'Softmax' && prediction.shape.at(-1) === 1) {
    throw new GraphError(
      'unsupported',
      `${loss} needs one unit per class, but the model ends with one unit, whose softmax is always 1; for binary classification, write sigmoidCrossEntropy`,
    );
  }
  const output = recording.valueOf(prediction);
  const origin = originsOf(recording).get(output) ?? 'free';
  const activationName = expected.toLowerCase();
  if (origin === 'free' || origin === 'neutral') {
    if (fromLogits !== false) return prediction;
    throw new GraphError(
      'unsupported',
      `the loss takes probabilities, as Keras's cross entropies do by default, but the model does not end with a ${activationName}; ` +
        `give its last layer activation: '${activationName}', or write loss: { fn: …, fromLogits: true }`,
    );
  }
  if (fromLogits === true && origin === expected) {
    const problem = `the loss has fromLogits: true, but the model ends with a ${activationName} and predicts probabilities`;
    throw new GraphError('unsupported', `${problem}; remove either fromLogits or the activation`);
  }
  const logits = origin === expected ? logitsBehind(recording, output, expected) : undefined;
  if (logits !== undefined) return logits;
  const producer = typeof origin === 'string' ? origin : origin.by;
  throw new GraphError(
    'unsupported',
    `the model predicts probabilities that come from ${producer}, and ${loss} cannot recover their logits; ` +
      `end the model without an activation, or with a ${activationName} followed only by reshapes` +
      `${expected === 'Softmax' ? ', which keep its classes on the last axis' : ''}, or write the loss as a function`,
  );
}

export function finalActivation(recording: Recording, prediction: Tensor) {
  const origin = originsOf(recording).get(recording.valueOf(prediction));
  return { endsWithSigmoid: origin === 'Sigmoid', endsWithSoftmax: origin === 'Softmax' };
}

function originsOf(recording: Recording): Map<ValueId, Origin> {
  const origins = new Map<ValueId, Origin>();
  for (const { value } of [...recording.constants, ...recording.randomInputs]) origins.set(value, 'neutral');
  for (const node of recording.nodes) {
    const inputs = inputsOf(node).map((id) => origins.get(id) ?? 'free');
    const origin = dividesBySum(recording, node) ? { by: node.kernel } : originOf(node, inputs);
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

/** Whether a node divides a tensor by its own sum, like the last step of a handwritten softmax. */
function dividesBySum(recording: Recording, { kernel, inputs }: Node): boolean {
  if (kernel !== 'RealDiv') return false;
  let divisor = recording.producerOf(inputs['b'] as ValueId);
  while (divisor?.kernel === 'Reshape') divisor = recording.producerOf(divisor.inputs['x'] as ValueId);
  return divisor?.kernel === 'Sum' && divisor.inputs['x'] === inputs['a'];
}

/**
 * Recomputes the value `id` without the softmax or sigmoid. To do so, it takes the ops between the activation and `id`,
 * and applies them to the activation's input. Returns undefined if one of those ops moves or splits the class axis of a
 * softmax.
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

/** Whether the op leaves its input's last axis in the last position, with all its elements. */
function keepsRows({ kernel, attrs }: Node, from: readonly number[], to: readonly number[]): boolean {
  if (kernel === 'Transpose') return (attrs['perm'] as number[]).at(-1) === from.length - 1;
  if (kernel === 'Pack') return ((attrs['axis'] as number) + to.length) % to.length !== from.length;
  return from.at(-1) === to.at(-1);
}
