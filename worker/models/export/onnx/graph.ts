import type { DType, HostData } from '../../../engine/tensor.ts';

/* An ONNX graph as plain data. Nodes refer to tensors by name, and a subgraph sees the names of outer graphs. */

export type Shape = readonly number[];
export type ElementType = DType | 'int64';

/** A number is an integer. */
export type Attribute = number | Shape | string | { float: number } | OnnxGraph;

export interface OnnxNode {
  op: string;
  inputs: readonly string[];
  outputs: readonly string[];
  attributes: Readonly<Record<string, Attribute>>;
}

export interface ValueInfo {
  name: string;
  dtype: ElementType;
  /** A string names a size that is known only at run time. The inputs and outputs of a subgraph have no shape. */
  shape?: readonly (number | string)[];
}

export interface OnnxGraph {
  nodes: readonly OnnxNode[];
  inputs: readonly ValueInfo[];
  outputs: readonly ValueInfo[];
}

export type Initializer = { name: string; shape: Shape } & (
  | { kind: 'constant'; dtype: DType; data: HostData }
  /** Integers of 64 bits, such as a shape or a bound. Only these may differ between batch sizes. */
  | { kind: 'sizes'; values: Shape; isReshape: boolean }
  /** A weight of the checkpoint. If it is a filter, it is stored as [height, width, inputs, outputs]. */
  | { kind: 'weight'; weight: string; isFilter: boolean }
);

export interface OnnxModel {
  graph: OnnxGraph;
  initializers: readonly Initializer[];
}
