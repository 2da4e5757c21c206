import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import mnist from '../builtin/mnist.ts';
import { captureTraining } from '../graph/capture.ts';
import type { Node, ValueId } from '../graph/graph.ts';
import { inputsOf } from '../graph/graph.ts';
import { orderNodes } from './order.ts';
import { arbitraryStep } from './testing/arbitrary-graph.ts';

describe('orderNodes', () => {
  it('runs the weight gradient of a layer before its input gradient', async () => {
    const parameters = { learningRate: 0.01 };
    const { graph } = await captureTraining({ program: mnist, parameters, batchSize: 4, seed: 1 });
    const order = orderNodes(graph).map(({ kernel }) => kernel);
    const convolution = (kernel: string) => order.flatMap((name, at) => (name === kernel ? [at] : []));
    const [filterOfSecond, filterOfFirst] = convolution('Conv2DBackpropFilter');
    const [inputOfSecond] = convolution('Conv2DBackpropInput');
    assert.ok(filterOfSecond! < inputOfSecond! && inputOfSecond! < filterOfFirst!, order.join(' '));
  });

  it('runs a weight gradient right after its last dependency', () => {
    fc.assert(
      fc.property(arbitraryStep, ({ graph }) => {
        const order = orderNodes(graph);
        const position = new Map(order.map((node, at) => [node.id, at]));
        const spine = order.filter(({ role }) => role !== 'weightGradient');
        for (const { localGradient } of graph.variables) {
          const producer = graph.nodes.find(({ outputs }) => outputs.includes(localGradient)) as Node;
          if (producer.role !== 'weightGradient') continue;
          const needed = spine.filter((node) => ancestors(order, producer).has(node.id));
          const last = Math.max(-1, ...needed.map((node) => spine.indexOf(node)));
          const next = spine[last + 1];
          if (next === undefined || last === -1) continue;
          assert.ok(position.get(producer.id)! < position.get(next.id)!);
        }
      }),
      { numRuns: 200 },
    );
  });

  it('keeps the forward pass in capture order', () => {
    fc.assert(
      fc.property(arbitraryStep, ({ graph }) => {
        const forward = orderNodes(graph).filter(({ role }) => role === 'forward');
        assert.deepEqual(
          forward,
          graph.nodes.filter(({ role }) => role === 'forward'),
        );
      }),
    );
  });
});

function ancestors(nodes: readonly Node[], of: Node): Set<number> {
  const producers = new Map<ValueId, Node>(nodes.flatMap((node) => node.outputs.map((id) => [id, node] as const)));
  const found = new Set<number>();
  const visit = (node: Node): void => {
    for (const id of inputsOf(node)) {
      const producer = producers.get(id);
      if (producer === undefined || found.has(producer.id)) continue;
      found.add(producer.id);
      visit(producer);
    }
  };
  visit(of);
  return found;
}
