import type { Batch, DataContext, TrainingProgram } from '../../program/define.ts';
import { withTf } from '../../program/with-tf.ts';
import { batchesOf } from '../batch.ts';
import { batchesOfSamples, isMapStyle } from '../samples.ts';

/** Iterates over a program's batches on the calling thread. */
export async function* openBatches(
  program: TrainingProgram,
  context: Omit<DataContext<unknown>, 'tf'>,
): AsyncGenerator<Batch, void, undefined> {
  const data = await program.data(withTf(context));
  yield* batchesOf('data', isMapStyle(data) ? batchesOfSamples(data, context) : data);
}
