import assert from 'node:assert/strict';
import { elementsOf } from '../../../tensor.ts';

/*
 * Runs the text of a Triton kernel on the CPU, one program after another. It is stricter than a GPU: it throws if a
 * kernel accesses memory outside of its buffers, or writes an element twice.
 */

/** All values are held as doubles. A pointer is its buffer's index × `bufferSpan` + an offset. */
interface Block {
  shape: readonly number[];
  data: Float64Array;
}

const bufferSpan = 2 ** 44;

interface Statement {
  text: string;
  result: string | undefined;
  op: string;
  /** The values that the text names, in order. */
  operands: string[];
  /** The shape and the element type of the last type in the text. */
  shape: number[];
  type: string;
  body: Statement[];
}

function parse(lines: Iterator<string, undefined>): Statement[] {
  const statements: Statement[] = [];
  for (let line = lines.next().value; line !== undefined && line !== '}'; line = lines.next().value) {
    const [, result, op, text] = /^(?:(%\w+) = )?([\w.]+)(.*)$/.exec(line)!;
    const [, sizes = '', type] = /(?:tensor<((?:\d+x)+))?(?:!tt\.ptr<)?(\w*)>*( \{)?$/.exec(text!)!;
    const shape = sizes.split('x').slice(0, -1).map(Number);
    const body = line.endsWith('{') ? parse(lines) : [];
    statements.push({ text: text!, result, op: op!, operands: text!.match(/%\w+/g) ?? [], shape, type: type!, body });
  }
  return statements;
}

const float = new Float32Array(1);
const bits = new Uint32Array(float.buffer);

/** Rounds to the nearest bfloat16, with ties to even. */
export function roundToBfloat16(value: number): number {
  if (Number.isNaN(value)) return value;
  float[0] = value;
  bits[0] = (bits[0]! + 0x7fff + ((bits[0]! >>> 16) & 1)) & 0xffff0000;
  return float[0];
}

const elementwise: Readonly<Record<string, (a: number, b: number) => number>> = {
  'arith.addi': (a, b) => a + b,
  'arith.andi': (a, b) => a & b,
  'arith.cmpi': (a, b) => Number(a < b),
  'arith.divsi': (a, b) => Math.trunc(a / b),
  'arith.extsi': (a) => a,
  'arith.minsi': Math.min,
  'arith.muli': (a, b) => a * b,
  'arith.remsi': (a, b) => a % b,
  'arith.truncf': roundToBfloat16,
  'tt.addptr': (a, b) => a + b,
};

function blockOf(shape: readonly number[], valueAt: (index: number) => number): Block {
  const data = new Float64Array(elementsOf(shape));
  for (let at = 0; at < data.length; at++) data[at] = valueAt(at);
  return { shape, data };
}

function broadcast({ shape: [rows = 1, columns = 1], data }: Block, shape: readonly number[]): Block {
  const width = shape[1] ?? 1;
  return blockOf(shape, (at) => data[(Math.floor(at / width) % rows) * columns + (at % columns)]!);
}

function dot(a: Block, b: Block, sums: Block): Block {
  const [depth, columns] = b.shape as [number, number];
  const data = sums.data.slice();
  for (let at = 0; at < a.data.length; at++) {
    const factor = a.data[at]!;
    const from = (at % depth) * columns;
    const to = Math.floor(at / depth) * columns;
    for (let column = 0; column < columns; column++) data[to + column]! += factor * b.data[from + column]!;
  }
  return { shape: sums.shape, data };
}

/** Runs the programs from 0 to `programs`, and returns the result. An element that no program has written is NaN. */
export function interpret(
  text: string,
  programs: number,
  operands: readonly ArrayLike<number>[],
  resultElements: number,
): Float32Array {
  const kernel = parse(text.split('\n').values())[0]!.body[0]!;
  assert.equal(kernel.operands.length, operands.length + 1);
  const result = new Float32Array(resultElements).fill(Number.NaN);
  const isWritten = new Uint8Array(resultElements);
  const values = new Map(kernel.operands.map((name, at) => [name, blockOf([], () => at * bufferSpan)]));
  const scalarOf = (name: string) => values.get(name)!.data[0]!;

  const read = (pointer: number) =>
    operands[Math.floor(pointer / bufferSpan)]?.[pointer % bufferSpan] ?? assert.fail('a load is out of bounds');
  const write = (pointer: number, value: number) => {
    const at = pointer - operands.length * bufferSpan;
    if (isWritten[at] !== 0) assert.fail(`element ${at} of the result is out of bounds, or is written twice`);
    isWritten[at] = 1;
    result[at] = value;
  };

  const loop = ({ operands: [index, first, end, step, carried, initial], body }: Statement, program: number) => {
    values.set(carried!, values.get(initial!)!);
    for (let at = scalarOf(first!); at < scalarOf(end!); at += scalarOf(step!)) {
      values.set(index!, { shape: [], data: Float64Array.of(at) });
      values.set(carried!, run(body, program)!);
    }
    return values.get(carried!);
  };

  const evaluate = (statement: Statement, program: number): Block | undefined => {
    const { op, text: rest, shape, type } = statement;
    const [a, b, c] = statement.operands.map((name) => values.get(name)!) as [Block, Block?, Block?];
    switch (op) {
      case 'arith.constant':
        return { shape, data: new Float64Array(elementsOf(shape)).fill(Number(/-?[\d.]+/.exec(rest)![0])) };
      case 'tt.get_program_id':
        return blockOf([], () => program);
      case 'tt.make_range':
        return blockOf(shape, (at) => at);
      case 'tt.expand_dims':
        return { shape, data: a.data };
      case 'tt.splat':
      case 'tt.broadcast':
        return broadcast(a, shape);
      case 'tt.load':
        return blockOf(shape, (at) => (b?.data[at] === 0 ? c!.data[at]! : read(a.data[at]!)));
      case 'tt.store':
        for (const [at, pointer] of a.data.entries()) if (c?.data[at] !== 0) write(pointer, b!.data[at]!);
        return undefined;
      case 'tt.dot':
        return dot(a, b!, c!);
      case 'scf.for':
        return loop(statement, program);
      case 'scf.if':
        return a.data[0] === 0 ? undefined : run(statement.body, program);
      case 'scf.yield':
      case 'tt.return':
        return a;
      default: {
        const formula = elementwise[op] ?? assert.fail(`${op} is not interpreted`);
        const wraps = type === 'i32' && op.startsWith('arith.');
        const valueAt = (at: number) => formula(a.data[at]!, b?.data[at] ?? 0);
        return blockOf(shape, wraps ? (at) => valueAt(at) | 0 : valueAt);
      }
    }
  };

  /** Returns the value of the last statement. */
  function run(statements: readonly Statement[], program: number): Block | undefined {
    let last: Block | undefined;
    for (const statement of statements) {
      last = evaluate(statement, program);
      if (statement.result !== undefined) values.set(statement.result, last!);
    }
    return last;
  }

  for (let program = 0; program < programs; program++) run(kernel.body, program);
  return result;
}
