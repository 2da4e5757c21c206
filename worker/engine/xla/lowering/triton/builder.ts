/*
 * Writes Triton IR, the MLIR dialect that Triton's Python frontend produces. A kernel is a function that runs once for
 * each program of a grid, and works on blocks whose sizes are powers of two. Only the ops that Hayate needs are here.
 */

export type Scalar = 'i1' | 'i32' | 'i64' | 'bf16' | 'f32';
type Element = Scalar | `!tt.ptr<${Scalar}>`;
type Shape = readonly number[];

/** An SSA value: a scalar if `shape` is empty, and otherwise a block. */
export interface Value {
  readonly builder: Builder;
  readonly name: string;
  readonly shape: Shape;
  readonly type: Element;
}

type ValueType = Pick<Value, 'shape' | 'type'>;

/** A number takes the type of the other operand. */
type Operand = Value | number;

class Builder {
  readonly lines: string[] = [];
  #values = 0;

  declare({ shape, type }: ValueType): Value {
    return { builder: this, name: `%t${this.#values++}`, shape, type };
  }

  op(text: string, type: ValueType): Value {
    const result = this.declare(type);
    this.lines.push(`${result.name} = ${text}`);
    return result;
  }
}

/**
 * Returns the text of a module with one kernel.
 * @param buffers the element types of the kernel's parameters, which are pointers. XLA aligns each to 16 bytes.
 * @param body gets the index of the program in a grid of one axis
 */
export function kernelText(
  name: string,
  buffers: readonly Scalar[],
  body: (program: Value, pointers: Value[]) => void,
): string {
  const builder = new Builder();
  const pointers = buffers.map((type) => builder.declare({ shape: [], type: `!tt.ptr<${type}>` }));
  body(builder.op('tt.get_program_id x : i32', { shape: [], type: 'i32' }), pointers);
  const signature = pointers.map((pointer) => `${pointer.name}: ${pointer.type} {tt.divisibility = 16 : i32}`);
  return [
    'module {',
    `tt.func public @${name}(${signature.join(', ')}) {`,
    ...builder.lines,
    'tt.return',
    '}',
    '}',
  ].join('\n');
}

function typeText({ shape, type }: ValueType): string {
  return shape.length === 0 ? type : `tensor<${[...shape, type].join('x')}>`;
}

const namesOf = (values: readonly Value[]) => values.map(({ name }) => name).join(', ');

/** An op with one operand, whose syntax names both types. */
function cast(op: string, x: Value, result: ValueType, separator = '->'): Value {
  return x.builder.op(`${op} : ${typeText(x)} ${separator} ${typeText(result)}`, result);
}

/** A block or a scalar that is filled with an integer. `beside` is any value of the same kernel. */
export function constant(beside: Value, value: number, type: Element, shape: Shape = []): Value {
  const literal = type === 'f32' || type === 'bf16' ? value.toFixed(1) : String(value);
  const filled = shape.length === 0 ? literal : `dense<${literal}>`;
  return beside.builder.op(`arith.constant ${filled} : ${typeText({ shape, type })}`, { shape, type });
}

/** The vector of `size` consecutive integers that begins with the scalar `first`. */
export function range(first: Value, size: number): Value {
  const type = { shape: [size], type: 'i32' } as const;
  return add(first.builder.op(`tt.make_range {end = ${size} : i32, start = 0 : i32} : ${typeText(type)}`, type), first);
}

function expand(vector: Value, axis: number): Value {
  const result = { shape: vector.shape.toSpliced(axis, 0, 1), type: vector.type };
  return cast(`tt.expand_dims ${vector.name} {axis = ${axis} : i32}`, vector, result);
}

/** Turns a vector into a matrix that has one of its elements in each row. */
export const perRow = (vector: Value): Value => expand(vector, 1);

/** Turns a vector into a matrix that has one of its elements in each column. */
export const perColumn = (vector: Value): Value => expand(vector, 0);

function broadcast(x: Value, shape: Shape): Value {
  if (x.shape.join() === shape.join()) return x;
  const op = x.shape.length === 0 ? 'tt.splat' : 'tt.broadcast';
  return cast(`${op} ${x.name}`, x, { shape, type: x.type });
}

/** Gives two operands the same shape. Each is a scalar, or both have the same rank. */
function aligned(a: Value, b: Operand): [Value, Value] {
  if (typeof b === 'number') return [a, constant(a, b, a.type.startsWith('!') ? 'i32' : a.type, a.shape)];
  const rank = Math.max(a.shape.length, b.shape.length);
  const shape = Array.from({ length: rank }, (_, axis) => Math.max(a.shape[axis] ?? 1, b.shape[axis] ?? 1));
  return [broadcast(a, shape), broadcast(b, shape)];
}

function binary(op: string, type?: Scalar): (a: Value, b: Operand) => Value {
  return (a, b) => {
    const [left, right] = aligned(a, b);
    const result = { shape: left.shape, type: type ?? left.type };
    return a.builder.op(`${op} ${namesOf([left, right])} : ${typeText(left)}`, result);
  };
}

export const add = binary('arith.addi');
export const and = binary('arith.andi');
export const div = binary('arith.divsi');
export const lessThan = binary('arith.cmpi slt,', 'i1');
export const min = binary('arith.minsi');
export const mul = binary('arith.muli');
export const remainder = binary('arith.remsi');

export function toInt64(x: Value): Value {
  return cast(`arith.extsi ${x.name}`, x, { shape: x.shape, type: 'i64' }, 'to');
}

export function toBfloat16(x: Value): Value {
  return cast(`arith.truncf ${x.name}`, x, { shape: x.shape, type: 'bf16' }, 'to');
}

/** Moves pointers forward by a number of elements. */
export function advance(pointers: Value, elements: Operand): Value {
  const [base, offsets] = aligned(pointers, elements);
  return base.builder.op(`tt.addptr ${namesOf([base, offsets])} : ${typeText(base)}, ${typeText(offsets)}`, base);
}

/** Where `mask` is false, the result is 0 and no memory is read. */
export function load(pointers: Value, mask?: Value): Value {
  const { builder, shape } = pointers;
  const type = pointers.type.slice('!tt.ptr<'.length, -1) as Scalar;
  const masking = mask === undefined ? [] : [broadcast(mask, shape), constant(pointers, 0, type, shape)];
  return builder.op(`tt.load ${namesOf([pointers, ...masking])} : ${typeText(pointers)}`, { shape, type });
}

/** Where `mask` is false, no memory is written. */
export function store(pointers: Value, values: Value, mask?: Value): void {
  const masking = mask === undefined ? [] : [broadcast(mask, pointers.shape)];
  pointers.builder.lines.push(`tt.store ${namesOf([pointers, values, ...masking])} : ${typeText(pointers)}`);
}

/** `sums + a · b`, on tensor cores. Each size must be at least 16. */
export function dot(a: Value, b: Value, sums: Value): Value {
  const types = `${typeText(a)} * ${typeText(b)} -> ${typeText(sums)}`;
  return a.builder.op(`tt.dot ${namesOf([a, b, sums])} : ${types}`, sums);
}

/** Folds over the indices from `first` up to `end` like `Array.reduce`, starting from `initial`. */
export function forLoop(
  { first, end, step }: { first: Operand; end: Operand; step: number },
  initial: Value,
  body: (index: Value, carried: Value) => Value,
): Value {
  const { builder } = initial;
  const nameOf = (bound: Operand) => (typeof bound === 'number' ? constant(initial, bound, 'i32') : bound).name;
  const index = builder.declare({ shape: [], type: 'i32' });
  const carried = builder.declare(initial);
  const bounds = `${index.name} = ${nameOf(first)} to ${nameOf(end)} step ${nameOf(step)}`;
  const header = `scf.for ${bounds} iter_args(${carried.name} = ${initial.name}) -> (${typeText(initial)}) : i32 {`;
  const result = builder.op(header, initial);
  const next = body(index, carried);
  builder.lines.push(`scf.yield ${next.name} : ${typeText(next)}`, '}');
  return result;
}

export function when(condition: Value, body: () => void): void {
  condition.builder.lines.push(`scf.if ${condition.name} {`);
  body();
  condition.builder.lines.push('}');
}
