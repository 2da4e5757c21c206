import { appendFileSync, writeFileSync } from 'node:fs';
import { defineTraining } from 'hayate';
import { Checkpointer } from '../../../worker/step/checkpointer.ts';
import { MicroBatchSource } from '../../../worker/step/micro-batches.ts';
import { Trainer } from '../../../worker/step/trainer.ts';
import { Evaluator } from '../../../worker/step/validation/evaluate.ts';
import accumulating from './accumulating.ts';

const { FAULT_PHASE, FAULT_CALL, EMULATED_GPU_CALLS, EMULATED_GPU_FAULT_TRIGGER } = process.env;

/** Turns the call of `method` with the one-based number `count` into the phase `name`. */
function markPhase<Name extends string>(
  name: string,
  owner: Record<Name, Function>,
  method: Name,
  count: number,
): void {
  const original = owner[method];
  const log = (line: string) => EMULATED_GPU_CALLS && appendFileSync(EMULATED_GPU_CALLS, `${line}\n`);
  let calls = 0;
  owner[method] = function (this: unknown, ...parameters: unknown[]) {
    calls += 1;
    if (calls !== count) return original.apply(this, parameters);
    log(`begin ${name}`);
    if (name === FAULT_PHASE) writeFileSync(EMULATED_GPU_FAULT_TRIGGER!, FAULT_CALL!);
    const result = original.apply(this, parameters);
    if (result instanceof Promise) return result.finally(() => log(`end ${name}`));
    log(`end ${name}`);
    return result;
  };
}

// The second step is the first one that applies the gradients of another step. A checkpoint follows it.
markPhase('step', Trainer.prototype, 'step', 2);
markPhase('data', MicroBatchSource.prototype, 'next', 3);
markPhase('save', Checkpointer.prototype, 'copyState', 1);
markPhase('validation', Evaluator.prototype, 'evaluate', 1);

const samples = 16;

/** Faults its emulated GPU before the first FAULT_CALL from the start of FAULT_PHASE, in a worker that sets both. */
export default defineTraining({
  ...accumulating,
  validation: { data: () => [{ x: new Float32Array(12 * samples), y: new Float32Array(4 * samples) }] },
});
