import { type Tensor, tf } from '../../engine/tf.ts';
import { EngineError } from '../../errors/engine-error.ts';
import { GraphError } from '../../errors/graph-error.ts';
import { inputsOf, type Node, rootOf, type ValueId } from '../graph.ts';
import type { Recording } from '../recording.ts';
import { type GradientRule, unbroadcast } from './rule.ts';
import { batchedGather, fusedRules, gradientRules, needsUnbroadcast } from './rules.ts';

/** An op on TensorFlow.js's tape. */
export interface TapeNode {
  kernelName: string;
  inputs: Readonly<Record<string, Tensor>>;
  outputs: readonly Tensor[];
  gradient?: (dys: (Tensor | undefined)[]) => Record<string, () => Tensor>;
}

interface Step {
  op: TapeNode;
  inputs: readonly (readonly [string, ValueId])[];
  outputs: readonly ValueId[];
}

/**
 * Records the backward pass of `loss` by walking the tape in reverse. For each op, the weight gradients are recorded
 * before the input gradients. Returns the gradient of each value in `sources` that the loss depends on.
 * Throws {@link GraphError} `noGradient` for a non-differentiable op.
 */
export function differentiate(
  recording: Recording,
  tape: readonly TapeNode[],
  loss: ValueId,
  sources: readonly ValueId[],
): Map<ValueId, ValueId> {
  const trainable = new Set(sources);
  const steps = tape
    .map((op) => stepOf(recording, op, trainable))
    .filter(({ inputs, outputs }) => !sameBuffer(inputs, outputs));
  const isFloat = (id: ValueId) => recording.values[id]?.dtype === 'float32';
  const needed = reach(steps, new Set(sources), isFloat);
  const fromBatch = reach(steps, batchValues(recording), () => true);
  const localGradients = new Map<ValueId, Tensor[]>([[loss, [tf.scalar(1)]]]);

  const total = (id: ValueId): Tensor | undefined => {
    const parts = localGradients.get(id);
    if (parts === undefined) return undefined;
    const sum = parts.length > 1 ? tf.addN(parts) : (parts[0] as Tensor);
    localGradients.set(id, [sum]);
    return sum;
  };

  for (const step of steps.toReversed()) {
    const sought = step.inputs.filter(([, id]) => needed.has(id));
    if (sought.length === 0 || !step.outputs.some((id) => needed.has(id) && localGradients.has(id))) continue;
    recording.backwardLayer = Math.max(1, ...step.outputs.map((id) => recording.layerOf(id)));
    recording.role = 'inputGradient';
    recording.isLoss = recording.producerOf(step.outputs[0] as ValueId)?.isLoss === true;
    const first = recording.nodes.length;
    const thunks = thunksOf(recording, step, step.outputs.map(total));
    const weightsFirst = [...sought].sort(([, a], [, b]) => Number(fromBatch.has(a)) - Number(fromBatch.has(b)));
    const batchGradients: ValueId[] = [];
    for (const [name, id] of weightsFirst) {
      const thunk = thunks[name];
      if (thunk === undefined) throw noGradient(recording, step, `for its input ${name}`);
      const gradient = checkGradient(recording, step, id, computeGradient(recording, step, id, thunk));
      localGradients.set(id, [...(localGradients.get(id) ?? []), gradient]);
      if (fromBatch.has(id)) batchGradients.push(recording.valueOf(gradient));
    }
    assignRoles(recording.nodes, first, batchGradients);
  }

  recording.isLoss = false;
  const gradients = new Map<ValueId, ValueId>();
  for (const id of sources) {
    recording.role = 'weightGradient';
    recording.backwardLayer = Math.max(1, recording.layerOf(id));
    const gradient = total(id);
    if (gradient !== undefined) gradients.set(id, recording.valueOf(gradient));
  }
  return gradients;
}

/** Gives each of `sources` a zero gradient. A job that only evaluates uses this instead of {@link differentiate}. */
export function zeroGradients(recording: Recording, sources: readonly ValueId[]): Map<ValueId, ValueId> {
  recording.isLoss = false;
  recording.role = 'weightGradient';
  return new Map(
    sources.map((id) => {
      recording.backwardLayer = recording.layerOf(id);
      return [id, recording.valueOf(tf.zerosLike(recording.tensorOf(id)))];
    }),
  );
}

/**
 * Pairs an op with its differentiable inputs. Non-trainable variables, such as moving averages, are always left out.
 * Even if the program has just assigned such a variable, no gradient flows through the assignment.
 */
function stepOf(recording: Recording, op: TapeNode, trainable: ReadonlySet<ValueId>): Step {
  return {
    op,
    inputs: Object.entries(op.inputs).flatMap(([name, tensor]) => {
      if (tensor === undefined || tensor === null) return [];
      const id = recording.valueOf(tensor);
      return tensor instanceof tf.Variable && !trainable.has(id) ? [] : [[name, id] as const];
    }),
    outputs: op.outputs.map((tensor) => recording.valueOf(tensor)),
  };
}

/** Whether an op merely clones its input, in which case two tape tensors map to one graph value. */
function sameBuffer(inputs: Step['inputs'], outputs: Step['outputs']): boolean {
  return outputs.every((output) => inputs.some(([, id]) => id === output));
}

/**
 * Returns the values that depend on `from`. The search does not continue past a value that `through` rejects. For
 * example, a `through` that accepts only float32 stops the search at comparisons and indices.
 */
function reach(steps: readonly Step[], from: ReadonlySet<ValueId>, through: (id: ValueId) => boolean): Set<ValueId> {
  const reached = new Set(from);
  for (const { inputs, outputs } of steps) {
    if (inputs.some(([, id]) => reached.has(id))) for (const id of outputs.filter(through)) reached.add(id);
  }
  return reached;
}

/** The graph inputs that change at every step: the batch's tensors and the random inputs. */
function batchValues(recording: Recording): Set<ValueId> {
  const fixed = new Set([...recording.weights, ...recording.constants].map(({ value }) => value));
  return new Set(
    recording.values.filter(({ id }) => !fixed.has(id) && recording.producerOf(id) === undefined).map(({ id }) => id),
  );
}

/**
 * The gradient functions of these ops expect a list of output gradients. If an op has only one output, TensorFlow.js
 * passes a single tensor instead. `thunksOf` therefore wraps that tensor in a list.
 */
const listOutputOps = new Set(['SplitV', 'Unpack']);

function thunksOf(
  recording: Recording,
  step: Step,
  dys: readonly (Tensor | undefined)[],
): Readonly<Record<string, (() => Tensor) | undefined>> {
  const output = step.outputs[0] as ValueId;
  const dy = dys[0];
  const producer = recording.producerOf(rootOf(recording, output));
  const fused = fusedRules.get(step.op.kernelName);
  if (fused !== undefined && producer !== undefined && dy !== undefined && producer.attrs['activation'] === 'linear') {
    const aligned = tf.reshape(dy, [...(recording.values[producer.outputs[0] as ValueId]?.shape ?? [])]);
    const thunks = ruleThunks(recording, fused.rule, producer, aligned);
    return Object.fromEntries(fused.inputs.map((name, index) => [String(index), thunks[name]]));
  }
  const isBatchedGather = step.op.kernelName === 'GatherV2' && Boolean(producer?.attrs['batchDims']);
  const override = isBatchedGather ? batchedGather : gradientRules[step.op.kernelName];
  if (override !== undefined && dy !== undefined && producer !== undefined)
    return ruleThunks(recording, override, producer, dy);
  if (step.op.gradient === undefined) throw noGradient(recording, step, '');
  const isList = listOutputOps.has(step.op.kernelName) && dys.length === 1;
  return step.op.gradient(isList ? [dys as never] : [...dys]);
}

function ruleThunks(
  recording: Recording,
  rule: GradientRule,
  node: Node,
  dy: Tensor,
): Readonly<Record<string, () => Tensor>> {
  const inputValue = (name: string) => node.inputs[name] as ValueId;
  return rule({
    dy,
    input: (name) => recording.tensorOf(inputValue(name)),
    inputShape: (name) => [...(recording.values[inputValue(name)]?.shape ?? [])],
    output: (index = 0) => recording.tensorOf(node.outputs[index] as ValueId),
    attrs: node.attrs,
  });
}

/**
 * Sets the role `weightGradient` on the nodes at index `first` and later. Skips the nodes that are needed to compute
 * `batchGradients`, which are the gradients of activations.
 */
function assignRoles(nodes: Node[], first: number, batchGradients: readonly ValueId[]): void {
  const ancestors = new Set(batchGradients);
  for (let at = nodes.length - 1; at >= first; at--) {
    const node = nodes[at] as Node;
    if (!node.outputs.some((id) => ancestors.has(id))) {
      node.role = 'weightGradient';
      continue;
    }
    for (const id of inputsOf(node)) ancestors.add(id);
  }
}

function computeGradient(recording: Recording, step: Step, id: ValueId, thunk: () => Tensor): Tensor {
  try {
    const gradient = thunk();
    if (!needsUnbroadcast.has(step.op.kernelName)) return gradient;
    return unbroadcast(gradient, [...(recording.values[id]?.shape ?? [])]);
  } catch (error) {
    if (!(error instanceof EngineError)) throw error;
    throw new GraphError('unsupported', `${describe(recording, step)}: ${error.message}`, { cause: error });
  }
}

function checkGradient(recording: Recording, step: Step, id: ValueId, gradient: Tensor): Tensor {
  const shape = recording.values[id]?.shape ?? [];
  if (gradient.dtype === 'float32' && gradient.shape.join() === shape.join()) return gradient;
  throw new GraphError(
    'noGradient',
    `${describe(recording, step)}: TensorFlow.js's gradient has shape [${gradient.shape.join(', ')}], expected [${shape.join(', ')}]; broadcast the operands explicitly or use another op`,
  );
}

function noGradient(recording: Recording, step: Step, detail: string): GraphError {
  const message = `${describe(recording, step)} has no gradient ${detail}`.trim();
  const advice = step.op.kernelName === 'CropAndResize' ? 'write cropping2D for centerCrop' : 'use another op';
  return new GraphError('noGradient', `${message}; ${advice}, or keep it off the path from weights to loss`, {
    cause: recording.stackOf(step.outputs[0] as ValueId),
  });
}

function describe(recording: Recording, step: Step): string {
  const layer = Math.max(1, ...step.outputs.map((id) => recording.layerOf(id)));
  const name = recording.weights.find((weight) => weight.layer === layer)?.name.split('/')[0];
  return `${step.op.kernelName} (layer ${layer}${name === undefined ? '' : `, ${name}`})`;
}
