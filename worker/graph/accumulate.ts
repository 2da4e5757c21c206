import type { Graph, Node, Value, Variable } from './graph.ts';

/**
 * Adds gradient accumulation to the graph of a micro-batch. Each trainable variable gets an accumulator variable. A
 * pass adds the variable's gradient to the accumulator, and then uses the sum as this rank's gradient.
 */
export function withGradientAccumulation(graph: Graph): Graph {
  const values: Value[] = [...graph.values];
  const nodes: Node[] = [...graph.nodes];
  const accumulated: Variable[] = [];
  const like = (id: number): number => {
    const { shape, dtype, bytes, aliasOf } = graph.values[id] as Value;
    const bufferBytes = aliasOf === undefined ? bytes : (graph.values[aliasOf] as Value).bytes;
    return values.push({ id: values.length, shape, dtype, bytes: bufferBytes }) - 1;
  };
  const variables = graph.variables.map((variable): Variable => {
    if (variable.kind !== 'trained') return variable;
    const before = like(variable.value);
    const sum = like(variable.value);
    const { index: _, constraint: __, ...common } = variable;
    const inputs = { a: before, b: variable.localGradient };
    const attribution = { layer: variable.layer, role: 'weightGradient' } as const;
    nodes.push({ id: nodes.length, kernel: 'Add', inputs, attrs: {}, outputs: [sum], ...attribution });
    const name = `the gradients of ${variable.name}`;
    const index = graph.variables.length + accumulated.length;
    accumulated.push({ ...common, index, name, kind: 'accumulated', value: before, localGradient: sum });
    return { ...variable, localGradient: sum };
  });
  return { ...graph, values, nodes, variables: [...variables, ...accumulated] };
}
