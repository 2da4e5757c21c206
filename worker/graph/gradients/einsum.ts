import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import type { Decomposition } from './rule.ts';

type Subscripts = readonly string[];

interface Operand {
  letters: Subscripts;
  tensor: Tensor;
}

const sizesOf = ({ letters, tensor }: Operand, target: Subscripts) =>
  target.map((letter) => tensor.shape[letters.indexOf(letter)] as number);

/** Sums over the axes that are not in `target`, and transposes the remaining axes into the order of `target`. */
function arranged({ letters, tensor }: Operand, target: Subscripts): Tensor {
  const others = letters.flatMap((letter, axis) => (target.includes(letter) ? [] : [axis]));
  const sum = others.length === 0 ? tensor : tf.sum(tensor, others);
  const kept = letters.filter((letter) => target.includes(letter));
  const order = target.map((letter) => kept.indexOf(letter));
  return order.every((from, to) => from === to) ? sum : tf.transpose(sum, order);
}

/** Contracts two operands with a batched matmul. Subscripts that are not in `needed` are summed out. */
function contract(a: Operand, b: Operand, needed: Subscripts): Operand {
  const both = a.letters.filter((letter) => b.letters.includes(letter));
  const batch = both.filter((letter) => needed.includes(letter));
  const summed = both.filter((letter) => !needed.includes(letter));
  const rest = ({ letters }: Operand) => letters.filter((letter) => !both.includes(letter) && needed.includes(letter));
  const freeA = rest(a);
  const freeB = rest(b);
  const matrices = (from: Operand, rows: Subscripts, columns: Subscripts) =>
    tf.reshape(
      arranged(from, [...batch, ...rows, ...columns]),
      [batch, rows, columns].map((letters) => tf.util.sizeFromShape(sizesOf(from, letters))),
    );
  const left = matrices(a, freeA, summed);
  const right = matrices(b, summed, freeB);
  const result = summed.length === 0 ? tf.mul(left, right) : tf.matMul(left, right);
  const tensor = tf.reshape(result, [...sizesOf(a, [...batch, ...freeA]), ...sizesOf(b, freeB)]);
  return { letters: [...batch, ...freeA, ...freeB], tensor };
}

/** Builds einsum from matmuls, left to right. The einsum of TensorFlow.js has no gradient and runs on few backends. */
export const einsum: Decomposition = (inputs, attrs) => {
  const equation = attrs['equation'] as string;
  const tensors = Object.values(inputs);
  const [given = '', output] = equation.replaceAll(' ', '').split('->');
  const terms = given.split(',').map((term) => term.split(''));
  const target = output?.split('') ?? ['?'];
  const sizes = new Map<string, number>();
  const fits = terms.map((term, at) => {
    const { shape = [] } = tensors[at] ?? {};
    const isAlike = term.every((letter, axis) => (sizes.get(letter) ?? shape[axis]) === shape[axis]);
    term.forEach((letter, axis) => sizes.set(letter, shape[axis] as number));
    return isAlike && term.length === shape.length && new Set(term).size === term.length;
  });
  if (fits.includes(false) || terms.length !== tensors.length || !target.every((letter) => sizes.has(letter))) {
    const shapes = tensors.map(({ shape }) => `[${shape.join(', ')}]`).join(' and ');
    const advice =
      'use one subscript per axis, share subscripts only between axes of equal size, and name the output after ->';
    throw new GraphError('unsupported', `einsum cannot compute ${equation} of tensors of shape ${shapes}; ${advice}`);
  }
  const [first, ...others] = tensors.map((tensor, at): Operand => ({ letters: terms[at] as Subscripts, tensor }));
  const all = others.reduce(
    (so, next, at) => contract(so, next, [...target, ...terms.slice(at + 2).flat()]),
    first as Operand,
  );
  return arranged(all, target);
};
