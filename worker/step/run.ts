import { setImmediate } from 'node:timers/promises';
import type { Finished, RunRequest } from './messages.ts';
import { Trainer } from './trainer.ts';
import { openValidator } from './validator.ts';

/**
 * The training loop. Runs from the step of `request.state` until the last step, a stop request or early stopping.
 * @throws NonFiniteError, AllReduceError, EngineError or DataError
 */
export async function runTraining(request: RunRequest): Promise<Finished> {
  const trainer = new Trainer(request);
  const validator = openValidator(request, trainer);
  await validator?.begin();

  while (trainer.shouldContinue()) {
    const due = await trainer.step(validator?.isDue);
    if (due.validation) await validator?.run();
    if (due.checkpoint) checkpoint(request, trainer);
    trainer.snapshotToMemory();
    await setImmediate(); // Yields to the event loop, so that a stop request can arrive.
  }

  await validator?.close();
  return await trainer.finish();
}

/** The main thread writes the snapshot while training continues. The final state is saved from the loop's result. */
function checkpoint({ rank, post, clock }: RunRequest, trainer: Trainer): void {
  if (rank > 0 || !trainer.shouldContinue()) return;
  // Waiting for slow storage would stall all ranks until their all-reduce times out.
  if (!trainer.canSnapshot()) {
    trainer.postponeCheckpoint();
    const message = `skipped the checkpoint of step ${trainer.completedSteps}: the previous one is still being written`;
    return post({ kind: 'warning', message });
  }
  const startedMs = clock();
  const state = trainer.snapshot();
  post({ kind: 'snapshot', state, pauseSeconds: (clock() - startedMs) / 1000 });
}
