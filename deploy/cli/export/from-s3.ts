import { basename } from 'node:path';
import { jobsAt } from '@hayate/worker/inspect/model.ts';
import { CommandError } from '../command-error.ts';
import { type CheckpointSelector, type FoundCheckpoint, noBest } from './find.ts';
import { selectCheckpoint } from './from-cluster.ts';

/**
 * Finds the selected checkpoint of each job at an `s3://` URL, with the user's own AWS credentials.
 * @throws CommandError if none matches, or StorageError
 */
export async function findInS3(
  url: string,
  selector: CheckpointSelector,
  namespace?: string,
): Promise<FoundCheckpoint[]> {
  if (url.endsWith('.safetensors')) return [{ job: basename(url, '.safetensors'), file: url }];
  const jobs = (await jobsAt(url)).filter((job) => namespace === undefined || job.namespace === namespace);
  if (new Set(jobs.map(({ name }) => name)).size < jobs.length)
    throw new CommandError('BadInput', `${url} has jobs with the same name in several namespaces; specify --namespace`);
  const found = jobs.flatMap(({ name, files }) => {
    const file = selectCheckpoint(files, selector);
    return file === undefined ? [] : [{ job: name, file }];
  });
  if (found.length > 0) return found;
  if (jobs.length === 0)
    throw new CommandError('BadInput', `${url} has no checkpoint; specify the checkpoint.directory of a job`);
  throw new CommandError(
    'BadInput',
    `${url} has ${selector === 'best' ? noBest : `no checkpoint of step ${selector}`}`,
  );
}
