import { elementsOf } from '../../../engine/tensor.ts';
import { type Graph, inputsOf, type Node, type ValueId } from '../../../graph/graph.ts';
import { prune } from '../../../graph/prune.ts';

/** A string binds a value to that name, a number is a scalar constant, and a list is a kernel with its operands. */
type Pattern = string | number | readonly [kernel: string, first: Pattern, second?: Pattern];

interface Match {
  values: Record<string, ValueId>;
  nodes: Node[];
}

const tanhSlope = 2 * Math.sqrt(2 / Math.PI);
const tanhPolynomial: Pattern = ['Add', ['Multiply', ['Multiply', 'x', 0.044715 * tanhSlope], 'x'], tanhSlope];
const gelus: Readonly<Record<string, Pattern>> = {
  none: ['Multiply', 'x', ['Add', ['Multiply', ['Erf', ['Multiply', 'x', Math.SQRT1_2]], 0.5], 0.5]],
  tanh: ['Multiply', 'x', ['Sigmoid', ['Multiply', 'x', tanhPolynomial]]],
};

const centered: Pattern = ['Sub', 'x', ['Mean', 'x']];
const normalized: Pattern = ['Multiply', centered, ['Rsqrt', ['Add', ['Mean', ['Square', centered]], 'epsilon']]];
const layerNorm: Pattern = ['Add', ['Multiply', normalized, 'gamma'], 'beta'];

/** Replaces the kernels of each GELU and layer normalization with one, for which runtimes have fast code. */
export function withStandardOperators(graph: Graph): Graph {
  const producers = new Map(graph.nodes.map((node) => [node.outputs[0]!, node]));
  const scalars = new Map(
    graph.constants.flatMap(({ value, data, weight }) =>
      weight === undefined && data.length === 1 ? [[value, data[0]!]] : [],
    ),
  );
  const shapeOf = (id: ValueId) => graph.values[id]!.shape;

  function matches(pattern: Pattern, id: ValueId, match: Match): boolean {
    if (typeof pattern === 'number') return shapeOf(id).length === 0 && scalars.get(id) === Math.fround(pattern);
    if (typeof pattern === 'string') return (match.values[pattern] ??= id) === id;
    const [kernel, ...operands] = pattern;
    const node = producers.get(id);
    if (node?.kernel !== kernel) return false;
    match.nodes.push(node);
    return inputsOf(node).every((input, at) => matches(operands[at]!, input, match));
  }
  const matchOf = (pattern: Pattern, node: Node) => {
    const match: Match = { values: {}, nodes: [] };
    return matches(pattern, node.outputs[0]!, match) ? match : undefined;
  };

  function asLayerNorm(node: Node): Node | undefined {
    const match = matchOf(layerNorm, node);
    if (match === undefined) return undefined;
    const { epsilon, ...inputs } = match.values as Record<'x' | 'gamma' | 'beta' | 'epsilon', ValueId>;
    const shape = shapeOf(inputs.x);
    const isVector = (id: ValueId) => shapeOf(id).at(-1) === shape.at(-1) && elementsOf(shapeOf(id)) === shape.at(-1);
    const means = match.nodes.filter(({ kernel }) => kernel === 'Mean');
    const reducedShape = [...shape.slice(0, -1), 1];
    const isOverLastAxis = means.every(({ outputs }) => shapeOf(outputs[0]!).join() === reducedShape.join());
    if (!isOverLastAxis || !isVector(inputs.gamma) || !isVector(inputs.beta) || !scalars.has(epsilon)) return undefined;
    return { ...node, kernel: 'LayerNormalization', inputs, attrs: { epsilon: scalars.get(epsilon) } };
  }
  function asGelu(node: Node): Node | undefined {
    for (const [approximate, pattern] of Object.entries(gelus)) {
      const match = matchOf(pattern, node);
      if (match !== undefined) return { ...node, kernel: 'Gelu', inputs: match.values, attrs: { approximate } };
    }
    return undefined;
  }
  return prune({ ...graph, nodes: graph.nodes.map((node) => asLayerNorm(node) ?? asGelu(node) ?? node) });
}
