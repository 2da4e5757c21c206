import { type DType, type HostData, hostArrays } from '../../../engine/tensor.ts';
import type { Attribute, Initializer, OnnxNode, Shape } from './graph.ts';

/** Where a tensor's elements come from. A source becomes a node or an initializer only once an operator reads it. */
export type Source = { shape: Shape } & (
  | { kind: 'value'; name: string }
  /** The value `name` has the channels of this image as its second axis, as ONNX's image operators need them. */
  | { kind: 'image'; name: string }
  | { kind: 'weight'; weight: string }
  | { kind: 'constant'; data: HostData }
  | { kind: 'fill'; value: number }
  | { kind: 'row'; stack: Tensor; index: number }
);

/** A tensor of the traced model: the elements of `source` in another shape, so chains of reshapes cost nothing. */
export interface Tensor {
  shape: Shape;
  dtype: DType;
  source: Source;
}

export type Type = Pick<Tensor, 'shape' | 'dtype'>;
type Attributes = Readonly<Record<string, Attribute>>;

/** A string is the name of a value. */
export type Operand = Tensor | string;

export const reshape = (x: Tensor, shape: Shape): Tensor => ({ ...x, shape });
export const isSameShape = (a: Shape, b: Shape): boolean => a.join() === b.join();
export const isImage = ({ source, shape }: Tensor): boolean =>
  source.kind === 'image' && isSameShape(source.shape, shape);
export const valueOf = (name: string, { shape, dtype }: Type): Tensor => ({
  shape,
  dtype,
  source: { kind: 'value', name, shape },
});
export const imageOf = (name: string, { shape, dtype }: Type): Tensor => ({
  shape,
  dtype,
  source: { kind: 'image', name, shape },
});
export const scalar = (value: number, dtype: DType = 'float32'): Tensor => ({
  shape: [],
  dtype,
  source: { kind: 'constant', data: hostArrays[dtype].of(value), shape: [] },
});

/** The numbers of ONNX's `TensorProto.DataType`. */
export const dataTypes = { float32: 1, int32: 6, int64: 7, bool: 9 } as const;

interface Scope {
  nodes: OnnxNode[];
  /** The names that each source has in this graph, by shape and layout. */
  names: Map<Source, Map<string, string>>;
}

/** Collects the nodes and initializers of a model. */
export class Builder {
  readonly initializers: Initializer[] = [];
  /** Begins the names of the next values. */
  layerName = '';
  readonly #scopes: Scope[] = [{ nodes: [], names: new Map() }];
  readonly #weightNames = new Map<string, { name: string; shape: Shape }>();
  #count = 0;

  get nodes(): OnnxNode[] {
    return this.#scopes.at(-1)!.nodes;
  }

  newName(op: string): string {
    return `${this.layerName}/${op}_${this.#count++}`;
  }

  /** Returns the nodes that `body` adds, which are not part of the current graph. */
  subgraph<T>(body: () => T): { nodes: OnnxNode[]; result: T } {
    this.#scopes.push({ nodes: [], names: new Map() });
    const result = body();
    return { nodes: this.#scopes.pop()!.nodes, result };
  }

  /** Adds a node, and returns the names of its `count` outputs. */
  multiple(op: string, operands: readonly Operand[], count: number, attributes: Attributes = {}): string[] {
    const inputs = operands.map((operand) => this.nameOf(operand));
    const outputs = Array.from({ length: count }, () => this.newName(op));
    this.nodes.push({ op, inputs, outputs, attributes });
    return outputs;
  }

  op(op: string, operands: readonly Operand[], attributes?: Attributes): string {
    return this.multiple(op, operands, 1, attributes)[0]!;
  }

  /** Equal sizes are never shared, because they may be equal at one batch size only. */
  sizes(values: Shape | number, isReshape = false): string {
    const name = this.newName('sizes');
    const shape = typeof values === 'number' ? [] : [values.length];
    this.initializers.push({ kind: 'sizes', name, shape, values: [values].flat(), isReshape });
    return name;
  }

  cast(x: Tensor, dtype: DType): Tensor {
    return x.dtype === dtype ? x : valueOf(this.op('Cast', [x], { to: dataTypes[dtype] }), { ...x, dtype });
  }

  transpose(x: Tensor, perm: Shape): Tensor {
    if (perm.every((axis, at) => axis === at)) return x;
    return valueOf(this.op('Transpose', [x], { perm }), { ...x, shape: perm.map((axis) => x.shape[axis]!) });
  }

  /** The name of a tensor with four axes, with its last axis moved to the second place. */
  channelsFirst(x: Tensor): string {
    if (isImage(x) && x.source.kind === 'image') return x.source.name;
    return this.#cached(x.source, `first ${x.shape.join()}`, () => this.op('Transpose', [x], { perm: [0, 3, 1, 2] }));
  }

  /** The name of a filter [height, width, inputs, outputs], as [outputs, inputs, height, width]. */
  filter(x: Tensor): string {
    const perm = [3, 2, 0, 1];
    if (x.source.kind !== 'weight') return this.op('Transpose', [x], { perm });
    const shape = perm.map((axis) => x.shape[axis]!);
    return this.#weight(x.source.weight, shape, true).name;
  }

  nameOf(operand: Operand): string {
    if (typeof operand === 'string') return operand;
    return this.#cached(operand.source, operand.shape.join(), () => this.#define(operand));
  }

  #define({ source, shape, dtype }: Tensor): string {
    if (source.kind === 'constant') {
      const name = this.newName('constant');
      this.initializers.push({ kind: 'constant', name, shape, dtype, data: source.data });
      return name;
    }
    if (source.kind === 'fill') return this.op('Expand', [scalar(source.value, dtype), this.sizes(shape)]);
    const reshaped = (whole: Operand) => this.op('Reshape', [whole, this.sizes(shape, true)]);
    if (source.kind === 'weight') {
      const stored = this.#weight(source.weight, shape, false);
      return isSameShape(stored.shape, shape) ? stored.name : reshaped(stored.name);
    }
    if (!isSameShape(source.shape, shape)) return reshaped({ source, shape: source.shape, dtype });
    if (source.kind === 'row') return this.op('Gather', [source.stack, this.sizes(source.index)]);
    return source.kind === 'image' ? this.op('Transpose', [source.name], { perm: [0, 2, 3, 1] }) : source.name;
  }

  /** A weight is stored once, in the shape of its first use. */
  #weight(weight: string, shape: Shape, isFilter: boolean): { name: string; shape: Shape } {
    const key = isFilter ? `${weight} as ${shape.join(' × ')}` : weight;
    const known = this.#weightNames.get(key);
    if (known !== undefined) return known;
    const isTaken = this.initializers.some(({ name }) => name === weight);
    const stored = { name: isTaken ? this.newName('weight') : weight, shape };
    this.#weightNames.set(key, stored);
    this.initializers.push({ kind: 'weight', ...stored, weight, isFilter });
    return stored;
  }

  #cached(source: Source, form: string, define: () => string): string {
    for (const { names } of this.#scopes) {
      const known = names.get(source)?.get(form);
      if (known !== undefined) return known;
    }
    const name = define();
    const { names } = this.#scopes.at(-1)!;
    names.set(source, (names.get(source) ?? new Map<string, string>()).set(form, name));
    return name;
  }
}
