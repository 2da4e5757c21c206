/**
 * Broadcasting aligns shapes from the right, so `[n]` against `[n, 1]` gives `[n, n]`. A loss that does this by
 * accident pairs each sample with all others, and trains a constant without any error. This module refuses it.
 */
import { override } from '../../engine/override.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import { inputsOf, type ValueId } from '../graph.ts';
import type { Recording } from '../recording.ts';

type Shape = readonly number[];

/** Two operands of one op that have different ranks, and are no views of one tensor. */
export interface Broadcast {
  shorter: Shape;
  longer: Shape;
  /** The stack of this error leads to the program's line that broadcasts. */
  origin: Error;
}

const elementwiseKernels = new Set(
  'Add Atan2 Equal FloorDiv Greater GreaterEqual Less LessEqual LogicalAnd LogicalOr Maximum Minimum Mod Multiply NotEqual Pow RealDiv SquaredDifference Sub'.split(
    ' ',
  ),
);

interface KernelRunner {
  runKernel: (kernel: string, inputs: Record<string, Tensor>, attrs?: object) => unknown;
  state: { scopeStack: { name: string }[] };
}

function broadcastOf(a: Shape, b: Shape, origin: () => Error): Broadcast[] {
  const [shorter, longer] = a.length < b.length ? [a, b] : [b, a];
  return shorter.length === 0 || shorter.length === longer.length ? [] : [{ shorter, longer, origin: origin() }];
}

/** Adds the broadcasts of the ops that `recording` records to `found`, until the result is disposed. */
export function watchBroadcasts(recording: Recording, found: Broadcast[]): Disposable {
  const engine = tf.engine() as unknown as KernelRunner;
  const runKernel = engine.runKernel.bind(engine);
  const expanded = new WeakSet<object>();
  // `a.expandDims(1).sub(b)` compares all pairs of embeddings. One-hot labels of shape [n, 1, k] would do so by
  // accident.
  const comparesPairs = (longer: Tensor, { rank, shape }: Tensor) =>
    expanded.has(longer) &&
    rank > 1 &&
    longer.shape[1] === 1 &&
    shape.at(-1)! > 1 &&
    shape.at(-1) === longer.shape.at(-1);
  const note = (a: Tensor, b: Tensor) => {
    if (a.rank > b.rank ? comparesPairs(a, b) : comparesPairs(b, a)) return;
    if (a.rank === b.rank || haveSameValues(recording, recording.valueOf(a), recording.valueOf(b))) return;
    found.push(...broadcastOf(a.shape, b.shape, () => new Error('broadcast here')));
  };
  // `where` calls `broadcastTo` for each operand, so only the first kernel of each such call sees the operand's shape.
  const operandsByWhere = new WeakMap<object, Map<object, Tensor>>();
  const noteOperandOfWhere = (operand: Tensor) => {
    const scopes = engine.state.scopeStack;
    const at = scopes.findLastIndex(({ name }) => name === 'where__op');
    const call = scopes[at + 1];
    if (at < 0 || call?.name !== 'broadcastTo__op') return;
    const operands = operandsByWhere.get(scopes[at]!) ?? new Map<object, Tensor>();
    if (operands.has(call)) return;
    for (const earlier of operands.values()) note(earlier, operand);
    operandsByWhere.set(scopes[at]!, operands.set(call, operand));
  };
  return override(engine, {
    runKernel(kernel, inputs, attrs) {
      if (elementwiseKernels.has(kernel)) note(inputs['a']!, inputs['b']!);
      else if (inputs['x'] !== undefined) noteOperandOfWhere(inputs['x']);
      const result = runKernel(kernel, inputs, attrs) as Tensor;
      if (kernel === 'ExpandDims' || (kernel === 'Reshape' && result.rank > inputs['x']!.rank)) expanded.add(result);
      return result;
    },
  });
}

/** Returns the broadcast that made an op throw `error`, unless `found` already ends with it. */
export function failedBroadcast(error: Error, found: readonly Broadcast[]): Broadcast[] {
  const [, a, b] = /could not be broadcast together with shapes ([\d,]+) and ([\d,]+)/.exec(error.message) ?? [];
  if (a === undefined || b === undefined) return [];
  const shapeOf = (text: string) => text.split(',').map(Number);
  const isLast = ({ shorter, longer }: Broadcast) =>
    shorter.join() === found.at(-1)?.shorter.join() && longer.join() === found.at(-1)?.longer.join();
  return broadcastOf(shapeOf(a), shapeOf(b), () => error).filter((failed) => !isLast(failed));
}

/** Whether the same ops compute both values from the same tensors, apart from reshapes and casts. */
function haveSameValues(recording: Recording, a: ValueId, b: ValueId): boolean {
  const sourceOf = (id: ValueId): ValueId => {
    const node = recording.producerOf(id);
    return node !== undefined && /^(Reshape|Cast)$/.test(node.kernel) ? sourceOf(inputsOf(node)[0]!) : id;
  };
  if (sourceOf(a) === sourceOf(b)) return true;
  const first = recording.producerOf(sourceOf(a));
  const second = recording.producerOf(sourceOf(b));
  if (first === undefined || second === undefined || first === second || first.kernel !== second.kernel) return false;
  const settingsOf = (attrs: object) => JSON.stringify({ ...attrs, keepDims: undefined });
  if (settingsOf(first.attrs) !== settingsOf(second.attrs)) return false;
  const others = inputsOf(second);
  return inputsOf(first).every((input, at) => at < others.length && haveSameValues(recording, input, others[at]!));
}

/** A shape in which each axis that grows with the batch is a text, such as `n`. */
type BatchShape = readonly (number | string)[];

/**
 * Throws {@link GraphError} if an op aligns the batch axis of one operand with another axis.
 * @param single the broadcasts of a trace with `samples` samples
 * @param double those of a trace with twice as many. An axis that differs between the two is a batch axis.
 */
export function rejectBatchBroadcasts(
  what: string,
  samples: number,
  single: readonly Broadcast[],
  double: readonly Broadcast[],
): void {
  const named = (sizes: Shape, doubled: Shape): BatchShape =>
    sizes.map((size, axis) => {
      if (doubled[axis] !== 2 * size) return size;
      return size === samples ? 'n' : `${size / samples}n`;
    });
  for (const [at, { shorter, longer, origin }] of single.entries()) {
    const other = double[at];
    if (other?.shorter.length !== shorter.length || other.longer.length !== longer.length) return;
    rejectMisaligned(what, named(shorter, other.shorter), named(longer, other.longer), origin);
  }
}

/** Like {@link rejectBatchBroadcasts}, for a function that only accepts its batch of `samples` samples. */
export function rejectFixedBatchBroadcasts(what: string, samples: number, found: readonly Broadcast[]): void {
  const named = (sizes: Shape): BatchShape => sizes.map((size) => (size === samples && size > 1 ? 'n' : size));
  for (const { shorter, longer, origin } of found) rejectMisaligned(what, named(shorter), named(longer), origin);
}

function rejectMisaligned(what: string, shorter: BatchShape, longer: BatchShape, cause: Error): void {
  const isBatch = (size: number | string | undefined) => typeof size === 'string';
  const missing = longer.length - shorter.length;
  if (!isBatch(shorter[0]) || !isBatch(longer[0]) || isBatch(longer[missing])) return;
  const text = (shape: BatchShape) => `[${shape.join(', ')}]`;
  const ones: number[] = Array(missing).fill(1);
  // The new axes go where the other operand has axes that this one lacks.
  const rest = shorter.slice(1);
  const sharesLastAxes = rest.length > 0 && rest.join() === longer.slice(-rest.length).join();
  const aligned = sharesLastAxes ? [-1, ...ones, ...rest] : [-1, ...rest, ...ones];
  const problem = `${what} broadcasts a tensor of shape ${text(shorter)} against one of shape ${text(longer)}, where n is the number of samples, and so mixes up the samples`;
  const advice = `write tf.reshape(tensor, ${text(aligned)}) for the one of shape ${text(shorter)}, or to compare all pairs of samples, tf.expandDims(tensor, 0)`;
  throw new GraphError('unsupported', `${problem}; ${advice}`, { cause });
}
