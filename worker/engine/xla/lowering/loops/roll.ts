import type { Computation, TensorType } from '../../../computation.ts';
import { mapInputs } from '../../../kernel-call.ts';
import {
  type Call,
  findLoops,
  type Loop,
  minIterations,
  type Operand,
  operandsOf,
  type Row,
  type Stack,
} from './find.ts';
import { type LoopAttrs, loopKernel } from './loop.ts';

/**
 * Replaces the unrolled loops of a computation with calls of {@link loopKernel}, so that the time and the memory of
 * compiling a recurrent layer do not grow with its length. Iterations that differ from the others, usually the first
 * and the last, stay unrolled.
 */
export function rollLoops(given: Computation): Computation {
  if (!given.calls.some(({ kernel, outputs }) => kernel === 'Unpack' && outputs.length >= minIterations)) return given;
  const { computation, signatures } = withoutRepeatedCalls(given);
  const { loops, rows } = findLoops(computation.calls, signatures);
  return loops.length === 0 ? given : new Roller(computation, loops, rows).run();
}

/** Computes each value once. Work that every iteration repeats, such as splitting a weight, thus leaves the loop. */
function withoutRepeatedCalls(given: Computation): { computation: Computation; signatures: number[] } {
  const types = given.values.map(({ shape, type }) => `${type}[${shape.join()}]`);
  const kinds = new Map<string, number>();
  const known = new Map<string, Call>();
  const aliases = new Map<number, number>();
  const resolve = (id: number) => aliases.get(id) ?? id;
  const signatures: number[] = [];
  for (const original of given.calls) {
    const call = { ...original, inputs: mapInputs(original, resolve) };
    const inputTypes = mapInputs(call, (id) => types[id]);
    const outputTypes = call.outputs.map((id) => types[id]);
    const kind = JSON.stringify([call.kernel, call.attrs, call.isFloat32, inputTypes, outputTypes], exactNumbers);
    const signature = kinds.get(kind) ?? kinds.size;
    kinds.set(kind, signature);
    const key = `${signature} ${operandsOf(call).join()}`;
    const earlier = known.get(key);
    earlier?.outputs.forEach((id, at) => aliases.set(call.outputs[at]!, id));
    if (earlier !== undefined) continue;
    known.set(key, call);
    signatures.push(signature);
  }
  const results = given.results.map(resolve);
  const updates = given.updates.map(({ parameter, value }) => ({ parameter, value: resolve(value) }));
  return { computation: { ...given, calls: [...known.values()], results, updates }, signatures };
}

/** JSON has one spelling for NaN and both infinities. */
const exactNumbers = (_: string, value: unknown) =>
  typeof value === 'number' && !Number.isFinite(value) ? `${value}` : value;

/** What the calls after a loop need of it. They add to these lists while they are rewritten. */
interface LoopOutput {
  id: number;
  /** The value's id in the first iteration. */
  inBody: number;
  isStacked: boolean;
}

/** Consecutive operands of a call that are neighboring rows of a stack. */
interface Run {
  ids: number[];
  first?: Row | undefined;
}

class Roller {
  readonly #source: Computation;
  readonly #loops: readonly Loop[];
  readonly #rows: ReadonlyMap<number, Row>;
  readonly #values: TensorType[];
  /** A loop's call is built last, when all of its outputs are known. */
  readonly #calls: (Call | (() => Call))[] = [];
  /** For each stack whose rows are no longer defined by a call, a function that returns the id of the whole tensor. */
  readonly #wholes = new Map<Stack, () => number>();
  /** For each value of a loop's last iteration, a function that makes the loop return it. */
  readonly #finals = new Map<number, () => void>();
  readonly #defined = new Set<number>();

  constructor(source: Computation, loops: readonly Loop[], rows: ReadonlyMap<number, Row>) {
    this.#source = source;
    this.#loops = loops;
    this.#rows = rows;
    this.#values = [...source.values];
  }

  run(): Computation {
    const { calls, results, updates } = this.#source;
    const loopsByStart = new Map(this.#loops.map((loop) => [loop.start, loop]));
    const operands = this.#loops.flatMap((loop) => loop.operands.flat());
    const readByLoops = new Set(operands.flatMap((operand) => (operand.kind === 'row' ? operand.stack : [])));
    for (let at = 0; at < calls.length; ) {
      const loop = loopsByStart.get(at);
      const call = calls[at]!;
      const stack = this.#rows.get(call.outputs[0]!)?.stack;
      if (loop !== undefined) this.#addLoop(loop);
      else if (stack !== undefined && readByLoops.has(stack)) this.#addUnpacked(call, stack);
      else this.#addCall(call);
      at += loop === undefined ? 1 : loop.period * loop.count;
    }
    for (const id of [...results, ...updates.map(({ value }) => value)]) this.#use(id);
    const built = this.#calls.map((call) => (typeof call === 'function' ? call() : call));
    return { ...this.#source, values: this.#values, calls: built };
  }

  #typeOf(id: number): TensorType {
    return this.#values[id]!;
  }

  #declare(type: TensorType): number {
    return this.#values.push(type) - 1;
  }

  #emit(kernel: string, inputs: Call['inputs'], attrs: Call['attrs'], type: TensorType): number {
    const id = this.#declare(type);
    this.#calls.push({ kernel, inputs, attrs, outputs: [id] });
    return id;
  }

  #stackedType(row: number, count: number): TensorType {
    const { shape, type } = this.#typeOf(row);
    return { shape: [count, ...shape], type };
  }

  #rolledRow(id: number): Row | undefined {
    const row = this.#rows.get(id);
    return row && this.#wholes.has(row.stack) ? row : undefined;
  }

  /** Defines a value that was rolled up, and returns its id. */
  #use(id: number): number {
    const row = this.#rolledRow(id);
    if (row === undefined || this.#defined.has(id)) return id;
    this.#defined.add(id);
    const returnFromLoop = this.#finals.get(id);
    if (returnFromLoop) returnFromLoop();
    else this.#calls.push({ kernel: 'Identity', inputs: { x: this.#slice(row, 1) }, attrs: {}, outputs: [id] });
    return id;
  }

  #slice({ stack, index }: Row, count: number): number {
    const type = this.#stackedType(stack.rows[0]!, count);
    const begin = type.shape.map(() => 0).with(0, index);
    return this.#emit('Slice', { x: this.#wholes.get(stack)!() }, { begin, size: [...type.shape] }, type);
  }

  #addUnpacked({ inputs, attrs }: Call, stack: Stack): void {
    const x = this.#use(inputs['value'] as number);
    const axes = [...this.#typeOf(x).shape.keys()];
    const axis = axes.at(attrs['axis'] as number)!;
    const perm = [axis, ...axes.toSpliced(axis, 1)];
    const whole = this.#emit('Transpose', { x }, { perm }, this.#stackedType(stack.rows[0]!, stack.rows.length));
    this.#wholes.set(stack, () => whole);
  }

  /** Adds a call outside the loops. One that joins all time steps reads whole stacks instead of their rows. */
  #addCall(call: Call): void {
    const { kernel, attrs, inputs } = call;
    const joinsRows = kernel === 'AddN' || kernel === 'Pack' || (kernel === 'Concat' && attrs['axis'] === 0);
    const runs = joinsRows ? this.#runsOf(operandsOf(call)) : [];
    if (runs.every(({ ids }) => ids.length === 1)) {
      this.#calls.push({ ...call, inputs: mapInputs({ inputs }, (id: number) => this.#use(id)) });
      return;
    }
    const tensors = runs.map((run) => this.#partOf(kernel, run, attrs['axis'] as number));
    this.#calls.push({ ...call, kernel: kernel === 'Pack' ? 'Concat' : kernel, inputs: { tensors } });
  }

  #runsOf(ids: readonly number[]): Run[] {
    const runs: Run[] = [];
    for (const id of ids) {
      const run = runs.at(-1);
      const rows = run?.first?.stack.rows;
      const continues = (stride: number) => {
        const idAt = (position: number) => rows?.[run!.first!.index + stride * position];
        return rows !== undefined && idAt(run!.ids.length) === id && idAt(run!.ids.length - 1) === run!.ids.at(-1);
      };
      if (continues(1) || continues(-1)) run!.ids.push(id);
      else runs.push({ ids: [id], first: this.#rolledRow(id) });
    }
    return runs;
  }

  /** Joins the values of a run as `kernel` does. The parts of a Pack keep the new axis, so that they can be joined. */
  #partOf(kernel: string, run: Run, packAxis: number): number {
    const x = this.#stacked(run);
    const { shape, type } = this.#typeOf(run.ids[0]!);
    if (kernel === 'AddN')
      return this.#emit('Sum', { x }, { axis: [0] }, { shape, type: type === 'bf16' ? 'f32' : type });
    if (kernel === 'Concat')
      return this.#emit('Identity', { x }, {}, { shape: shape.with(0, run.ids.length * shape[0]!), type });
    const axis = packAxis < 0 ? packAxis + shape.length + 1 : packAxis;
    const perm = shape.map((_, at) => at + 1).toSpliced(axis, 0, 0);
    return this.#emit('Transpose', { x }, { perm }, { shape: shape.toSpliced(axis, 0, run.ids.length), type });
  }

  #stacked({ ids, first }: Run): number {
    const type = this.#stackedType(ids[0]!, ids.length);
    if (ids.length === 1) return this.#emit('Identity', { x: this.#use(ids[0]!) }, {}, type);
    const last = this.#rows.get(ids.at(-1)!)!;
    if (first!.index < last.index) return this.#slice(first!, ids.length);
    return this.#emit('Reverse', { x: this.#slice(last, ids.length) }, { dims: [0] }, type);
  }

  #addLoop(loop: Loop): void {
    const { start, period, count, isReversed } = loop;
    const { calls, states, rows, invariants } = this.#bodyOf(loop);
    const inputs = {
      states: states.map(({ initial }) => this.#use(initial)),
      stacks: rows.map(({ stack }) => this.#wholes.get(stack)!()),
      invariants: invariants.map((id) => this.#use(id)),
    };
    const outputs: LoopOutput[] = [];
    for (const inBody of this.#source.calls.slice(start, start + period).flatMap((call) => call.outputs)) {
      const { stack } = this.#rows.get(inBody)!;
      let whole: LoopOutput | undefined;
      this.#wholes.set(stack, () => {
        if (whole === undefined)
          outputs.push((whole = { id: this.#declare(this.#stackedType(inBody, count)), inBody, isStacked: true }));
        return whole.id;
      });
      const id = stack.rows.at(isReversed ? 0 : -1)!;
      this.#finals.set(id, () => void outputs.push({ id, inBody, isStacked: false }));
    }
    this.#calls.push(() => {
      const parameters = [...states, ...rows].map(({ parameter }) => parameter).concat(invariants);
      const results = [...states.map(({ next }) => next), ...outputs.map(({ inBody }) => inBody)];
      const body = { values: this.#values, parameters, calls, results, updates: [] };
      const reads = rows.map(({ first, stride }) => ({ first, stride }));
      const attrs = {
        body,
        count,
        reads,
        isReversed,
        stacksOutput: outputs.map(({ isStacked }) => isStacked),
      } satisfies LoopAttrs;
      return { kernel: loopKernel, inputs, attrs, outputs: outputs.map(({ id }) => id) };
    });
  }

  /** The first iteration's calls, which read a parameter in place of each state and row. */
  #bodyOf({ start, period, operands }: Loop) {
    const all = this.#source.calls;
    const states = new Map<number, { parameter: number; initial: number; next: number }>();
    const rows: (Extract<Operand, { kind: 'row' }> & { parameter: number })[] = [];
    const invariants = new Set<number>();
    /** A state is named by its value in the first iteration. It then takes the value that is one period later. */
    const computed = (at: number, output: number): number => {
      const id = all[at]!.outputs[output]!;
      if (at >= start) return id;
      if (!states.has(id)) {
        const next = computed(at + period, output);
        states.set(id, { parameter: this.#declare(this.#typeOf(id)), initial: id, next });
      }
      return states.get(id)!.parameter;
    };
    const read = (id: number, operand: Operand, readerAt: number): number => {
      if (operand.kind === 'computed') return computed(readerAt - operand.distance, operand.output);
      if (operand.kind === 'invariant') return invariants.add(id) && id;
      const { stack, first, stride } = operand;
      const same = rows.find((row) => row.stack === stack && row.first === first && row.stride === stride);
      if (same === undefined) rows.push({ ...operand, parameter: this.#declare(this.#typeOf(id)) });
      return (same ?? rows.at(-1)!).parameter;
    };
    const calls = operands.map((ofCall, offset) => {
      const call = all[start + offset]!;
      const remaining = ofCall.values();
      return { ...call, inputs: mapInputs(call, (id) => read(id, remaining.next().value!, start + offset)) };
    });
    return { calls, states: [...states.values()], rows, invariants: [...invariants] };
  }
}
