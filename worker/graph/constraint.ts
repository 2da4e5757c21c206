import type { CaptureBackend } from '../engine/capture/capture-backend.ts';
import type { Tensor } from '../engine/tf.ts';
import type { Graph, Variable } from './graph.ts';
import { prune } from './prune.ts';
import { Recording } from './recording.ts';

/** A constraint from `tf.constraints`, applied to a weight after each update. */
export interface Constraint {
  apply: (weight: Tensor) => Tensor;
}

/** Captures a constraint as a graph that computes the variable's new value from its current one. */
export function constraintGraph(backend: CaptureBackend, variable: Variable, constraint: Constraint): Graph {
  const recording = new Recording(backend, new Map());
  const weight = recording.feed(variable.shape, 'float32');
  const allowed = backend.record(recording, () => constraint.apply(weight));
  const { index, name, shape } = variable;
  const valueIds = { value: recording.valueOf(weight), localGradient: recording.valueOf(allowed) };
  return prune({
    values: recording.values,
    nodes: recording.nodes,
    constants: recording.constants,
    randomInputs: [],
    feeds: [],
    outputs: [],
    variables: [{ index, name, shape, layer: 1, kind: 'averaged', ...valueIds }],
    layerCount: 1,
  });
}
