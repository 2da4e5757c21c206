import type { Engine } from '../../engine/engine.ts';
import { mapInputs } from '../../engine/kernel-call.ts';
import { elementsOf, type Handle, type HostData } from '../../engine/tensor.ts';
import type { Graph, ValueId } from '../graph.ts';
import { sampleInto } from '../random-input.ts';

export interface GraphRun {
  loss: number | undefined;
  /** In the order of the variables. */
  localGradients: HostData[];
  outputs: HostData[];
}

/** A reference interpreter for tests. Runs a graph node by node and frees all tensors only at the end. */
export function runGraph(
  engine: Engine,
  graph: Graph,
  start: { variables: readonly Float32Array[]; feeds: Readonly<Record<string, HostData>>; seed?: number },
): GraphRun {
  const handles = new Map<ValueId, Handle>();
  const upload = (id: ValueId, data: HostData) => {
    const { shape, dtype } = valueAt(graph, id);
    handles.set(id, engine.upload(data, shape, dtype));
  };
  const handleAt = (id: ValueId): Handle => {
    const handle = handles.get(id);
    if (handle === undefined) throw new RangeError(`value ${id} is read before it is defined`);
    return handle;
  };
  for (const { value, index } of graph.variables) upload(value, start.variables[index] as Float32Array);
  for (const { value, data } of graph.constants) upload(value, data);
  for (const { name, value } of graph.feeds) upload(value, start.feeds[name] as HostData);
  graph.randomInputs.forEach((randomInput, index) => {
    const target = new Float32Array(elementsOf(valueAt(graph, randomInput.value).shape));
    sampleInto(randomInput, index, { seed: start.seed ?? 0, pass: 0, rank: 0 }, target);
    upload(randomInput.value, target);
  });
  for (const node of graph.nodes) {
    engine
      .run(node, mapInputs(node, handleAt))
      .forEach((handle, at) => handles.set(node.outputs[at] as ValueId, handle));
  }
  const result = {
    loss: graph.loss === undefined ? undefined : engine.read(handleAt(graph.loss))[0],
    localGradients: graph.variables.map(({ localGradient }) => engine.read(handleAt(localGradient))),
    outputs: graph.outputs.map((id) => engine.read(handleAt(id))),
  };
  for (const handle of handles.values()) engine.free(handle);
  return result;
}

function valueAt(graph: Graph, id: ValueId) {
  const value = graph.values[id];
  if (value === undefined) throw new RangeError(`the graph has no value ${id}`);
  return value;
}
