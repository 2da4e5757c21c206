import type { Graph, Node, Value, Variable } from './graph.ts';

/**
 * Changes a training step so that gradients are summed over several steps. For each trained variable there is another variable with the sum
 * of the earlier steps. The step adds its gradient to that, and contributes the new sum.
 */
export function accumulating(graph: Graph): Graph {
  const values: Value[] = [...graph.values];
  const nodes: Node[] = [...graph.nodes];
  const accumulated: Variable[] = [];
  const like = (id: number): number => {
    const { shape, dtype, bytes, aliasOf } = graph.values[id] as Value;
    const own = aliasOf === undefined ? bytes : (graph.values[aliasOf] as Value).bytes;
    return values.push({ id: values.length, shape, dtype, bytes: own }) - 1;
  };
  const variables = graph.variables.map((variable): Variable => {
    if (variable.kind !== 'trained') return variable;
    const [before, sum] = [like(variable.value), like(variable.value)];
    const { index: _, constraint: __, ...common } = variable;
    const inputs = { a: before, b: variable.localGradient };
    const place = { layer: variable.layer, role: 'weightGradient' } as const;
    nodes.push({ id: nodes.length, kernel: 'Add', inputs, attrs: {}, outputs: [sum], ...place });
    const name = `the gradients of ${variable.name}`;
    const index = graph.variables.length + accumulated.length;
    accumulated.push({ ...common, index, name, kind: 'accumulated', value: before, localGradient: sum });
    return { ...variable, localGradient: sum };
  });
  return { ...graph, values, nodes, variables: [...variables, ...accumulated] };
}
