import { jobDirectory } from '../../checkpoint/job-directory.ts';
import { isUid, readJob } from '../../checkpoint/jobs.ts';
import { readTrainedRows, writeTrainedRows } from '../../checkpoint/trained-rows-file.ts';
import {
  type JobRows,
  noTrainedRows,
  type TrainedRows,
  unknownTrainedRows,
  withJobRows,
} from '../../data/plan/trained-rows.ts';
import { isOwnExport, type Lineage } from '../../program/pretrained.ts';
import type { Context } from '../context.ts';
import { jobStorage } from './job-storage.ts';
import { checkpointDirectory, type Restored } from './restore.ts';

const ownLocation = (context: Context) => ({ directory: checkpointDirectory(context), jobUid: context.config.job.uid });

/**
 * Returns the rows that the weights with which this attempt starts have been trained on.
 * @throws StorageError
 */
export async function earlierRows(context: Context, restored: Restored, lineage: Lineage): Promise<TrainedRows> {
  const storage = jobStorage(context);
  if (restored.otherJob !== undefined) return await readTrainedRows(restored.otherJob, storage);
  if (restored.state.step > 0) return await readTrainedRows(ownLocation(context), storage);
  if (!isOwnExport(lineage)) return noTrainedRows;
  const { jobUid = '' } = lineage;
  const stage = { ...ownLocation(context), jobUid };
  const readStage = async () => {
    // Anybody may have written the model's config, so it must not lead to the files of another namespace.
    const job = isUid(jobUid) ? await readJob(jobDirectory(stage), storage) : undefined;
    return job?.namespace === context.config.job.namespace ? await readTrainedRows(stage, storage) : unknownTrainedRows;
  };
  // A job needs only the export of its model, and so must not fail because another user's directory is closed to it.
  return await readStage().catch(() => unknownTrainedRows);
}

/**
 * Adds the attempt's rows to those of the job. That happens before its first step, so that every checkpoint's rows are
 * recorded, even if the data changes before the next attempt.
 * @throws StorageError
 */
export async function recordRows(context: Context, earlier: TrainedRows, own: JobRows): Promise<void> {
  await writeTrainedRows(ownLocation(context), withJobRows(earlier, own), jobStorage(context));
}
