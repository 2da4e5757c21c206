import type { Batch, DataContext, IterableDataset, TrainingProgram } from '../../program/define.ts';
import { withTf } from '../../program/with-tf.ts';
import { batchesOf } from '../batch.ts';
import { batchesOfSamples, isMapStyle } from '../samples.ts';

/** Iterates over a program's batches on the calling thread. Does not support `tf.data` datasets. */
export function openBatches(
  program: TrainingProgram,
  context: Omit<DataContext<unknown>, 'tf'>,
): AsyncGenerator<Batch, void, undefined> {
  return batchesOf('data', async () => {
    const data = await program.data(withTf(context));
    return isMapStyle(data) ? batchesOfSamples(data, context) : (data as IterableDataset);
  });
}
