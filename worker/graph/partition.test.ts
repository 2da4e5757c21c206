import assert from 'node:assert/strict';
import type { Graph, Node } from './graph.ts';
import { partition } from './partition.ts';

/** A chain of matmuls. `chunks` has the index of the chunk of each one, or undefined. */
function chainOf(chunks: readonly (number | undefined)[]): Graph {
  const values = Array.from({ length: chunks.length + 1 }, (_, id) => ({
    id,
    shape: [4, 4],
    dtype: 'float32' as const,
    bytes: 64,
  }));
  const nodes = chunks.map((chunk, id): Node => {
    const call = { kernel: 'BatchMatMul', inputs: { a: id, b: id }, attrs: {}, outputs: [id + 1] };
    return { ...call, id, layer: 1, role: 'forward', ...(chunk !== undefined && { chunk }) };
  });
  const feeds = [{ part: 'x', name: 'x', value: 0 } as const];
  return {
    values,
    nodes,
    feeds,
    variables: [],
    constants: [],
    randomInputs: [],
    outputs: [chunks.length],
    layerCount: 1,
  };
}

describe('partition', () => {
  it("still cuts the model that follows a reference model's head of many chunks", () => {
    const layers = Array<undefined>(2000).fill(undefined);
    const { segmentOf } = partition(chainOf([undefined, ...Array(1500).keys(), ...layers]), 8);
    const ofLayers = new Set(segmentOf.slice(-layers.length));
    assert.ok(ofLayers.size >= 4, `${ofLayers.size} segments`);
  });
});
