import type { Engine } from '../engine/engine.ts';
import { mapInputs } from '../engine/kernel-call.ts';
import { elementsOf, type Handle, type HostData } from '../engine/tensor.ts';
import { drawInto } from './draw.ts';
import type { Graph, ValueId } from './graph.ts';

export interface GraphRun {
  loss: number | undefined;
  /** In the order of the variables. */
  localGradients: HostData[];
  outputs: HostData[];
}

/**
 * Runs a graph node by node and keeps all tensors until the end. Tests compare planned steps with it. Afterwards the engine has no tensors
 * left of it.
 */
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
    if (handle === undefined) throw new RangeError(`value ${id} is read before it is made`);
    return handle;
  };
  for (const { value, index } of graph.variables) upload(value, start.variables[index] as Float32Array);
  for (const { value, data } of graph.constants) upload(value, data);
  for (const { name, value } of graph.feeds) upload(value, start.feeds[name] as HostData);
  graph.draws.forEach((draw, index) => {
    const target = new Float32Array(elementsOf(valueAt(graph, draw.value).shape));
    drawInto(draw, index, { seed: start.seed ?? 0, step: 0, rank: 0 }, target);
    upload(draw.value, target);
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
