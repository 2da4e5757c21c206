import { disk } from '../checkpoint/directory.ts';
import { checkpointsOf } from '../checkpoint/job-folder.ts';
import { earlierJob, type JobFile, missingJob } from '../checkpoint/jobs.ts';
import type { StateTensor } from '../graph/saved-model.ts';
import { ProgramError } from '../program/program-error.ts';
import { readModel } from './read-model.ts';
import { readWeights } from './read-weights.ts';

/** Where the paths and jobs that `initialWeights` may name are looked for. */
export interface Places {
  /** Relative paths count from here. */
  program: string;
  checkpoints: string;
  /** The job that starts with the weights. */
  job: Pick<JobFile, 'namespace' | 'uid'>;
}

/** The name in `job:NAME`; undefined if `source` is a path or an address. */
export function jobIn(source: string): string | undefined {
  return /^job:(.+)$/.exec(source)?.[1];
}

/** All weights that `initialWeights` names. Throws ProgramError that says what is wrong. */
export async function givenWeights(source: string, places: Places): Promise<StateTensor[]> {
  const job = jobIn(source);
  return job === undefined ? await readWeights(source, places.program) : await weightsOfJob(job, places);
}

async function weightsOfJob(name: string, { checkpoints: directory, job: own }: Places): Promise<StateTensor[]> {
  const job = await earlierJob(directory, { ...own, name }, disk);
  const files = job === undefined ? [] : await checkpointsOf({ directory, jobUid: job.uid }, disk);
  const problems: string[] = [];
  for (const { path } of files.toSorted((a, b) => b.step - a.step || b.attempt - a.attempt)) {
    try {
      const { model } = await readModel(path, disk);
      return model.layers.weights.flatMap((weight) => model.tensors.get(weight.name) ?? []);
    } catch (error) {
      problems.push((error as Error).message);
    }
  }
  const why = problems.length > 0 ? problems.join('; ') : missingJob(directory, { ...own, name });
  throw new ProgramError('badWeights', `initialWeights is job:${name}, but ${why}`);
}
