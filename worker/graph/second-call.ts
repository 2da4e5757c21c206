import type { Tensor } from '../engine/tf.ts';
import { GraphError } from '../errors/graph-error.ts';
import { dependentsOf, type ValueId } from './graph.ts';
import type { Recording } from './recording.ts';
import { forward, restoreWeights, type Session } from './session.ts';
import { ValueNumbers } from './value-numbers.ts';

/** A traced call of the program's code, which can be repeated. */
export interface TracedCall<T = unknown> {
  result: T;
  /** The graph values of what the call has returned, and of the weights that it has written. */
  effects: ValueId[];
  /** The range of the recording's random inputs that the call has drawn. */
  draws: [first: number, end: number];
  repeat: () => TracedCall<T>;
}

/** Runs `call`, inside {@link forward}. `tensorsOf` lists the tensors of its result. */
export function traceCall<T>(session: Session, call: () => T, tensorsOf: (result: T) => Tensor[]): TracedCall<T> {
  const { recording, weights } = session;
  const first = recording.randomInputs.length;
  const result = call();
  const returned = tensorsOf(result).map((tensor) => recording.valueOf(tensor));
  return {
    result,
    effects: [...returned, ...writtenValues(recording, weights)],
    draws: [first, recording.randomInputs.length],
    repeat: () => traceCall(session, call, tensorsOf),
  };
}

function writtenValues(recording: Recording, weights: Session['weights']): ValueId[] {
  const states = recording.weights.filter(({ trainable }) => !trainable);
  return states.flatMap(({ name, read }) => {
    const values = (weights.get(name) ?? []).map(({ val }) => recording.valueOf(val));
    return values.filter((value) => value !== read);
  });
}

/**
 * Calls the model and the loss a second time. Throws {@link GraphError} if one of them then computes something else,
 * because training would repeat the first call in every step.
 * @param model undefined if the model has no code of the program
 */
export function rejectChangingCalls(session: Session, calls: { model?: TracedCall; loss?: TracedCall }): void {
  const { recording } = session;
  const numbers = new ValueNumbers(recording);
  const firsts = Object.entries(calls);
  for (const [part, { draws }] of firsts) numbers.alignDraws(part, ...draws);
  if (calls.model !== undefined) restoreWeights(session);
  for (const [part, first] of firsts) {
    const second = forward(session, first.repeat).result;
    numbers.alignDraws(part, ...second.draws);
    const fromFirstDraws = dependentsOf(recording.nodes, recording.randomInputs.slice(...first.draws));
    if (second.effects.some((value) => fromFirstDraws.has(value))) {
      throw new GraphError(
        'unsupported',
        `the ${part} keeps a random tensor from one call to the next, but each step would draw it again; make it a weight, with this.addWeight(name, shape, 'float32', initializer, undefined, false) in build`,
      );
    }
    if (numbers.of(first.effects) !== numbers.of(second.effects)) {
      throw new GraphError(
        'unsupported',
        `the ${part} computes something else when it is called again, but its JavaScript runs only while it is traced, and not in each step; keep a counter or other state in a weight that is not trainable, and update it in a layer's call, as in this.count.write(tf.add(this.count.read(), 1))`,
      );
    }
  }
}
