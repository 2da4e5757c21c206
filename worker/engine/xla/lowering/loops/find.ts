import type { Computation } from '../../../computation.ts';

export type Call = Computation['calls'][number];

/** Shorter loops compile about as quickly unrolled. */
export const minIterations = 6;

/** A loop's first call need not be that of a time step, so a state may be two iterations old. */
const maxLag = 2;

/** Values of one type that can be stored as the rows of one tensor, in the order of their time steps. */
export interface Stack {
  rows: readonly number[];
}

export interface Row {
  stack: Stack;
  index: number;
}

/** Where a call of a loop finds one of its inputs in each iteration. */
export type Operand =
  | { kind: 'invariant'; id: number }
  | { kind: 'row'; stack: Stack; first: number; stride: number }
  /** An output of the call that is `distance` calls earlier, in the same iteration or in one before it. */
  | { kind: 'computed'; distance: number; output: number };

/** `count` repetitions of the `period` calls from index `start` on. */
export interface Loop {
  start: number;
  period: number;
  count: number;
  /** The operands of each call of an iteration. */
  operands: readonly (readonly Operand[])[];
  /** Whether the first iteration is the last time step, as in a backward pass. */
  isReversed: boolean;
}

export interface Loops {
  loops: Loop[];
  /** The place of each value that an Unpack or a loop defines. */
  rows: ReadonlyMap<number, Row>;
}

export const operandsOf = ({ inputs }: Call): number[] => Object.values(inputs).flat();

/**
 * Finds unrolled loops: calls that repeat, and read one slice of an Unpack after another, or the values of an earlier
 * loop. The layers of a deep network are no such loop, because each has weights of its own.
 * @param signatures equal for two calls if they differ only in the ids of their values
 */
export function findLoops(calls: readonly Call[], signatures: readonly number[]): Loops {
  const finder = new LoopFinder(calls, signatures);
  const loops: Loop[] = [];
  for (let at = 0; at < calls.length; ) {
    const loop = finder.loopAt(at);
    if (loop === undefined) {
      const { kernel, outputs } = calls[at]!;
      if (kernel === 'Unpack' && outputs.length >= minIterations) finder.addStack(outputs);
      at += 1;
      continue;
    }
    loops.push(loop);
    finder.addStacksOf(loop);
    at += loop.period * loop.count;
  }
  return { loops, rows: finder.rows };
}

class LoopFinder {
  readonly rows = new Map<number, Row>();
  readonly #calls: readonly Call[];
  readonly #signatures: readonly number[];
  readonly #operands: readonly number[][];
  readonly #producers = new Map<number, { at: number; output: number }>();
  readonly #readers = new Map<number, number[]>();

  constructor(calls: readonly Call[], signatures: readonly number[]) {
    this.#calls = calls;
    this.#signatures = signatures;
    this.#operands = calls.map(operandsOf);
    calls.forEach(({ outputs }, at) => {
      outputs.forEach((id, output) => this.#producers.set(id, { at, output }));
      for (const id of this.#operands[at]!) {
        if (!this.#readers.get(id)?.push(at)) this.#readers.set(id, [at]);
      }
    });
  }

  addStack(rows: readonly number[]): void {
    const stack = { rows };
    rows.forEach((id, index) => this.rows.set(id, { stack, index }));
  }

  addStacksOf({ start, period, count, isReversed }: Loop): void {
    for (let at = start; at < start + period; at++) {
      for (const output of this.#calls[at]!.outputs.keys()) {
        const ids = Array.from({ length: count }, (_, step) => this.#calls[at + step * period]!.outputs[output]!);
        this.addStack(isReversed ? ids.toReversed() : ids);
      }
    }
  }

  /** The loop that begins with the call at `start`, if that call reads a row, and a later one reads the next row. */
  loopAt(start: number): Loop | undefined {
    const [row] = this.#operands[start]!.flatMap((id) => this.rows.get(id) ?? []);
    if (row === undefined) return undefined;
    for (const stride of [1, -1]) {
      const readers = this.#readers.get(row.stack.rows[row.index + stride] ?? -1) ?? [];
      const next = readers.find((at) => at > start && this.#signatures[at] === this.#signatures[start]);
      const operands = next && this.#operandsOfIteration(start, next - start);
      if (!operands) continue;
      const loop = { start, period: next - start, count: 0, operands, isReversed: stride < 0 };
      while (this.#repeats(loop, loop.count)) loop.count += 1;
      if (loop.count >= minIterations) return loop;
    }
    return undefined;
  }

  /** Derives the operands from the first two iterations. Returns undefined if those follow no rule. */
  #operandsOfIteration(start: number, period: number): Operand[][] | undefined {
    const iteration: Operand[][] = [];
    for (let at = start; at < start + period; at++) {
      if (this.#signatures[at] !== this.#signatures[at + period]) return undefined;
      const seconds = this.#operands[at + period]!;
      const operands = this.#operands[at]!.map((first, position) => {
        return this.#operandOf(first, seconds[position]!, at, { start, period });
      });
      if (!operands.every((operand) => operand !== undefined)) return undefined;
      iteration.push(operands);
    }
    return iteration;
  }

  #operandOf(
    first: number,
    second: number,
    readerAt: number,
    { start, period }: Pick<Loop, 'start' | 'period'>,
  ): Operand | undefined {
    const producer = this.#producers.get(first);
    // If later iterations read a value of the first one, the loop can begin only after that value.
    if (first === second) return (producer?.at ?? -1) < start ? { kind: 'invariant', id: first } : undefined;
    const row = this.rows.get(first);
    const nextRow = this.rows.get(second);
    if (row !== undefined && row.stack === nextRow?.stack) {
      return { kind: 'row', stack: row.stack, first: row.index, stride: nextRow.index - row.index };
    }
    if (producer === undefined || producer.at < start - maxLag * period) return undefined;
    return { kind: 'computed', distance: readerAt - producer.at, output: producer.output };
  }

  #repeats({ start, period, operands }: Loop, iteration: number): boolean {
    return operands.every((expected, offset) => {
      const at = start + iteration * period + offset;
      if (this.#signatures[at] !== this.#signatures[start + offset]) return false;
      return expected.every(
        (operand, position) => this.#operands[at]![position] === this.#idOf(operand, at, iteration),
      );
    });
  }

  #idOf(operand: Operand, readerAt: number, iteration: number): number | undefined {
    switch (operand.kind) {
      case 'invariant':
        return operand.id;
      case 'row':
        return operand.stack.rows[operand.first + iteration * operand.stride];
      case 'computed':
        return this.#calls[readerAt - operand.distance]!.outputs[operand.output];
    }
  }
}
