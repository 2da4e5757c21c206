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
  const state = [count.builder.constant(0, 'i32'), initial];
  const block = (results: (index: Tensor, carried: Tensor, inner: Capture) => Tensor[]) => {
    const builder = count.builder.nested();
    const [index, carried] = builder.parameters(state) as [Tensor, Tensor];
    const returned = results(index, carried, (outer) => ({ ...outer, builder }));
    return `{^loop(${declaration(index)}, ${declaration(carried)}):\n${builder.finish('return', returned)}}`;
  };
  const condition = block((index, _carried, inner) => [compare(index, '<', inner(count))]);
  const step = block((index, carried, inner) => [add(index, 1), body(index, carried, inner)]);
  return count.builder.variadic('while', state, state, {}, [condition, step])[1] as Tensor;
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
