import { declaration, region, type Tensor } from './builder.ts';
import { add, compare, reshape } from './ops.ts';

/** Makes a tensor from outside a loop usable inside the loop's body. */
export type Capture = (outer: Tensor) => Tensor;

/** Runs `body` `count` times. `index` is an i32. `carried` is the previous result of `body`, starting as `initial`. */
export function forLoop(
  count: Tensor,
  initial: Tensor,
  body: (index: Tensor, carried: Tensor, inner: Capture) => Tensor,
): Tensor {
  return forLoopOfAll(count, [initial], (index, [carried], inner) => [body(index, carried!, inner)])[0]!;
}

/** Like {@link forLoop}, but carries several tensors. */
export function forLoopOfAll(
  count: Tensor,
  initial: readonly Tensor[],
  body: (index: Tensor, carried: Tensor[], inner: Capture) => Tensor[],
): Tensor[] {
  const state = [count.builder.constant(0, 'i32'), ...initial];
  const block = (results: typeof body) => {
    const builder = count.builder.nested();
    const parameters = builder.parameters(state);
    const returned = results(parameters[0]!, parameters.slice(1), (outer) => ({ ...outer, builder }));
    return `{^loop(${parameters.map(declaration).join(', ')}):\n${builder.finish('return', returned)}}`;
  };
  const condition = block((index, _carried, inner) => [compare(index, '<', inner(count))]);
  const step = block((index, carried, inner) => [add(index, 1), ...body(index, carried, inner)]);
  return count.builder.variadic('while', state, state, {}, [condition, step]).slice(1);
}

/** Runs only the branch at `index`, an i32, or the last one if there is no such branch. All return the same type. */
export function switchCase(index: Tensor, branches: readonly ((inner: Capture) => Tensor)[]): Tensor {
  const results = branches.map((branch) => {
    const builder = index.builder.nested();
    return branch((outer) => ({ ...outer, builder }));
  });
  const regions = results.map((result) => `{\n${result.builder.finish('return', [result])}}`);
  return index.builder.op('case', [index], results[0]!, {}, regions);
}

const startOfRow = (x: Tensor, index: Tensor) => [index, ...x.shape.slice(1).map(() => x.builder.constant(0, 'i32'))];

/** `x[index]`. */
export function dynamicRow(x: Tensor, index: Tensor): Tensor {
  const shape = x.shape.with(0, 1);
  const row = x.builder.op('dynamic_slice', [x, ...startOfRow(x, index)], { ...x, shape }, { slice_sizes: shape });
  return reshape(row, x.shape.slice(1));
}

/** `x` with `row` in place of `x[index]`. */
export function withDynamicRow(x: Tensor, index: Tensor, row: Tensor): Tensor {
  return x.builder.op('dynamic_update_slice', [x, reshape(row, x.shape.with(0, 1)), ...startOfRow(x, index)], x);
}

/** The indices that sort a vector. Equal elements keep their order. */
export function argsort(x: Tensor): Tensor {
  const operands = [x, x.builder.iota(x.shape, 0)];
  const isLess = region([x.type, x.type, 'i32', 'i32'], (a, b) => compare(a, '<', b));
  return x.builder.variadic('sort', operands, operands, { dimension: 0, is_stable: 'true' }, [isLess])[1] as Tensor;
}
