import { setImmediate } from 'node:timers/promises';
import { Checkpointer } from './checkpointer.ts';
import type { Finished, RunRequest } from './messages.ts';
import { Trainer } from './trainer.ts';
import { openValidator } from './validation/validator.ts';

/**
 * The training loop. Runs from the step of `request.state` until the last step, a stop request or early stopping.
 * @throws NonFiniteError, AllReduceError, EngineError or DataError
 */
export async function runTraining(request: RunRequest): Promise<Finished> {
  const trainer = new Trainer(request);
  const checkpointer = new Checkpointer(request, trainer);
  const validator = openValidator(request, trainer, checkpointer);
  await validator?.begin();
  request.post({ kind: 'phase', phase: 'firstStep' });

  while (trainer.shouldContinue()) {
    checkpointer.beforeStep();
    const due = await trainer.step((step) => ({
      isValidationStep: validator?.isDue(step) === true,
      ...checkpointer.poll(),
    }));
    if (due.shouldValidate) await (due.shouldStop ? validator?.cancel() : validator?.run());
    await checkpointer.save(due);
    await setImmediate(); // Yields to the event loop, so that the main thread's messages can arrive.
  }

  await validator?.close();
  return await trainer.finish(() => checkpointer.finish());
}
