/*
 * All ranks must stop after the same step, or their collectives no longer match. The ranks therefore agree on the step
 * in two phases, and no part of the agreement depends on how long a pass or a message takes:
 *
 * 1. Rank 0 tells each rank to prepare. The rank closes its gate, and answers with the step that it is running.
 * 2. Rank 0 announces the highest of these steps. A rank that ends a step in the meantime waits at its gate.
 *
 * The gate is in shared memory, so the main thread can answer while the compute thread is blocked in a pass. Until a
 * stop is requested, the gate costs two atomic operations per step.
 */

const runningStepIndex = 0;
const stateIndex = 1;
const lastStepIndex = 2;

const states = { open: 0, closed: 1, decided: 2 };

/** The memory that the main thread and the compute thread of a rank share. */
export type StopGate = Int32Array<SharedArrayBuffer>;

export function openStopGate(): StopGate {
  return new Int32Array(new SharedArrayBuffer(3 * Int32Array.BYTES_PER_ELEMENT));
}

/**
 * Keeps the compute thread from starting another step until {@link setLastStep} is called. Returns the step that the
 * compute thread is running, or 0 if that is the first step of the attempt.
 */
export function closeStopGate(gate: StopGate): number {
  // Each thread writes before it reads. Either this thread sees the next step, or the other thread sees a closed gate.
  Atomics.store(gate, stateIndex, states.closed);
  return Atomics.load(gate, runningStepIndex);
}

export function setLastStep(gate: StopGate, step: number): void {
  Atomics.store(gate, lastStepIndex, step);
  Atomics.store(gate, stateIndex, states.decided);
  Atomics.notify(gate, stateIndex);
}

/** The compute thread calls this at the end of `step`. It blocks while the ranks are agreeing on their last step. */
export function passStopGate(gate: StopGate, step: number): void {
  Atomics.store(gate, runningStepIndex, step + 1);
  Atomics.wait(gate, stateIndex, states.closed);
}

/** Returns the step after which all ranks stop, or undefined if they have not agreed on one. */
export function lastStepOf(gate: StopGate): number | undefined {
  return Atomics.load(gate, stateIndex) === states.decided ? Atomics.load(gate, lastStepIndex) : undefined;
}
