import type { ElementType, TensorType } from '../../../computation.ts';

/** An SSA value in StableHLO. Ops that read the value are appended to `builder`. */
export interface Tensor extends TensorType {
  readonly builder: Builder;
  readonly name: string;
}

/** Attribute values in MLIR syntax. A number is an i64, and a list is an array of i64. */
export type Attributes = Readonly<Record<string, string | number | readonly number[]>>;

/** Writes one block of StableHLO (https://openxla.org/stablehlo/spec) in MLIR's generic syntax. */
export class Builder {
  readonly #prefix: string;
  /** Maps the text of an op to the name of its result. All ops are pure, so identical ops are emitted only once. */
  readonly #names = new Map<string, string>();
  readonly #lines: string[] = [];

  constructor(prefix = '%v') {
    this.#prefix = prefix;
  }

  /** Returns a builder for a nested region. A new name prefix keeps its names from clashing with outer names. */
  nested(): Builder {
    return new Builder(`${this.#prefix}n`);
  }

  parameters(types: readonly TensorType[]): Tensor[] {
    return types.map(({ shape, type }, index) => ({ builder: this, name: `${this.#prefix}p${index}`, shape, type }));
  }

  /** Appends an op with one result. If `kind` names no dialect, the dialect is `stablehlo`. */
  op(
    kind: string,
    operands: readonly Tensor[],
    result: TensorType,
    attributes?: Attributes,
    regions?: string[],
  ): Tensor {
    return this.variadic(kind, operands, [result], attributes, regions)[0] as Tensor;
  }

  variadic(
    kind: string,
    operands: readonly Tensor[],
    results: readonly TensorType[],
    attributes: Attributes = {},
    regions: readonly string[] = [],
  ): Tensor[] {
    const text = opText(kind, operands, results, attributes, regions);
    const isSingle = results.length === 1;
    const name = this.#names.get(text) ?? `${this.#prefix}${this.#lines.length}`;
    if (!this.#names.has(text)) {
      this.#names.set(text, name);
      this.#lines.push(`${isSingle ? name : `${name}:${results.length}`} = ${text}`);
    }
    return results.map(({ shape, type }, at) => ({
      builder: this,
      name: isSingle ? name : `${name}#${at}`,
      shape,
      type,
    }));
  }

  /** `values` is row-major. A single number fills the whole shape. */
  constant(values: number | readonly number[], type: ElementType, shape: readonly number[] = []): Tensor {
    const isFill = typeof values === 'number';
    const stored = { shape: isFill ? [] : [values.length], type };
    const elements = isFill ? literal(values, type) : `[${Array.from(values, (value) => literal(value, type)).join()}]`;
    const constant = this.op('constant', [], stored, { value: `dense<${elements}> : ${typeText(stored)}` });
    if (shape.length === stored.shape.length) return constant;
    if (!isFill) return this.op('reshape', [constant], { shape, type });
    return this.op('broadcast_in_dim', [constant], { shape, type }, { broadcast_dimensions: [] });
  }

  iota(shape: readonly number[], axis: number, type: ElementType = 'i32'): Tensor {
    return this.op('iota', [], { shape, type }, { iota_dimension: axis });
  }

  finish(terminator: string, results: readonly Tensor[]): string {
    return [...this.#lines, opText(terminator, results, [], {}, [])].join('\n');
  }
}

/** Returns the MLIR text of a region that takes scalars, such as the body of a reduction. */
export function region(types: readonly ElementType[], body: (...scalars: Tensor[]) => Tensor | Tensor[]): string {
  const builder = new Builder('%r');
  const parameters = builder.parameters(types.map((type) => ({ shape: [], type })));
  const results = [body(...parameters)].flat();
  return `{^body(${parameters.map(declaration).join(', ')}):\n${builder.finish('return', results)}}`;
}

export function typeText({ shape, type }: TensorType): string {
  return `tensor<${[...shape, type].join('x')}>`;
}

export function declaration(parameter: Tensor): string {
  return `${parameter.name}: ${typeText(parameter)}`;
}

/** A structured attribute, such as `#stablehlo.dot<…>`. Empty lists are the default and are omitted. */
export function dimensionNumbers(kind: string, fields: Readonly<Record<string, number | readonly number[]>>): string {
  const given = Object.entries(fields).filter(([, value]) => typeof value === 'number' || value.length > 0);
  return `#stablehlo.${kind}<${given.map(([name, value]) => `${name} = ${JSON.stringify(value)}`).join(', ')}>`;
}

function opText(
  kind: string,
  operands: readonly Tensor[],
  results: readonly TensorType[],
  attributes: Attributes,
  regions: readonly string[],
): string {
  const entries = Object.entries(attributes).map(([name, value]) => `${name} = ${attributeText(value)}`);
  return [
    `"${kind.includes('.') ? kind : `stablehlo.${kind}`}"(${operands.map(({ name }) => name).join(', ')})`,
    ...(regions.length > 0 ? [`(${regions.join(', ')})`] : []),
    ...(entries.length > 0 ? [`{${entries.join(', ')}}`] : []),
    `: (${operands.map(typeText).join(', ')}) -> (${results.map(typeText).join(', ')})`,
  ].join(' ');
}

function attributeText(value: Attributes[string]): string {
  if (typeof value === 'string') return value;
  if (typeof value === 'number') return `${value} : i64`;
  return value.length === 0 ? 'array<i64>' : `array<i64: ${value.join(', ')}>`;
}

function literal(value: number, type: ElementType): string {
  if (type === 'i1') return String(Boolean(value));
  // A min or max reduction starts from ±Infinity. Clamp to the int32 range, so that this also works for integers.
  if (type === 'i32') return String(Math.max(-(2 ** 31), Math.min(2 ** 31 - 1, value)) | 0);
  if (type === 'ui32' || type === 'ui8') return String(value >>> 0);
  const rounded = Math.fround(value);
  if (Number.isFinite(rounded)) return rounded.toExponential(8);
  // MLIR spells non-finite numbers as bit patterns.
  const infinity = rounded > 0 ? '0x7F80' : '0xFF80';
  const upperHalf = Number.isNaN(rounded) ? '0x7FC0' : infinity;
  return type === 'bf16' ? upperHalf : `${upperHalf}0000`;
}
