import assert from 'node:assert/strict';
import { macCount } from './cost-model.ts';
import type { Graph, Node } from './graph.ts';

/** A graph of independent kernels with the given input and output shapes. */
function graphOf(
  kernels: readonly (Pick<Node, 'kernel'> & Partial<Node> & { shapes: Record<string, number[]>; output: number[] })[],
) {
  const values: Graph['values'][number][] = [];
  const value = (shape: number[]) => values.push({ id: values.length, shape, dtype: 'float32', bytes: 0 }) - 1;
  const nodes = kernels.map(({ shapes, output, ...rest }, id): Node => {
    const inputs = Object.fromEntries(Object.entries(shapes).map(([name, shape]) => [name, value(shape)]));
    return { attrs: {}, layer: 1, role: 'forward', ...rest, id, inputs, outputs: [value(output)] };
  });
  return {
    values,
    nodes,
    variables: [],
    constants: [],
    randomInputs: [],
    feeds: [],
    outputs: [],
    layerCount: 2,
  } satisfies Graph;
}

describe('macCount', () => {
  const image = [8, 28, 28, 3];
  const filter = [5, 5, 3, 16];
  const result = [8, 24, 24, 16];
  const ofConvolution = 8 * 24 * 24 * 16 * 5 * 5 * 3;

  it('counts the same for a convolution and both of its gradients', () => {
    const graph = graphOf([
      { kernel: 'FusedConv2D', shapes: { x: image, filter }, output: result },
      { kernel: 'Conv2DBackpropInput', shapes: { dy: result, filter }, output: image },
      { kernel: 'Conv2DBackpropFilter', shapes: { x: image, dy: result }, output: filter },
    ]);
    assert.deepEqual(
      graph.nodes.map((node) => macCount(graph, node)),
      [ofConvolution, ofConvolution, ofConvolution],
    );
  });

  it('counts a depthwise convolution', () => {
    const shapes = { x: [8, 28, 28, 6], filter: [5, 5, 6, 1] };
    const graph = graphOf([{ kernel: 'DepthwiseConv2dNative', shapes, output: [8, 24, 24, 6] }]);
    assert.equal(macCount(graph, graph.nodes[0]!), 8 * 24 * 24 * 6 * 5 * 5);
  });

  it('counts matmuls, transposed or not, and returns 0 for other kernels', () => {
    const graph = graphOf([
      { kernel: '_FusedMatMul', shapes: { a: [32, 100], b: [100, 10] }, output: [32, 10] },
      { kernel: 'BatchMatMul', shapes: { a: [32, 100], b: [32, 10] }, output: [100, 10], attrs: { transposeA: true } },
      { kernel: 'Relu', shapes: { x: [32, 100] }, output: [32, 100] },
    ]);
    assert.deepEqual(
      graph.nodes.map((node) => macCount(graph, node)),
      [32_000, 32_000, 0],
    );
  });
});
