import { isAbsolute } from 'node:path';
import { disk } from '@hayate/worker/checkpoint/directory.ts';
import { earlierJob } from '@hayate/worker/checkpoint/jobs.ts';
import type { Training } from '@hayate/worker/compile/build.ts';
import { wantedBy } from '@hayate/worker/data/batch.ts';
import { ProgramData } from '@hayate/worker/data/program-data.ts';
import { givenWeights, jobIn, type Places } from '@hayate/worker/model-files/given-weights.ts';
import { fitSentences, sourceOf, withWeights } from '@hayate/worker/model-files/initial-weights.ts';
import type { DataContext, TrainingProgram } from '@hayate/worker/program/define.ts';
import { adviceOnPath } from '@hayate/worker/program/program-error.ts';

/** What is known of the files that a program reads. */
export interface CheckedFiles {
  /** What was not checked and why. */
  unread: readonly string[];
  /** How the weights of a file that the program starts with fit the model, in sentences. */
  initialWeights?: readonly string[];
}

export interface ReadRequest {
  program: TrainingProgram;
  context: Omit<DataContext<unknown>, 'tf'>;
  /** If it is open already. */
  data: ProgramData | undefined;
  places: Places;
  /** Called with the part of the program that is read next. */
  onRunning: (part: string | undefined) => void;
}

/** Checks a program's first batch and its initial weights. Throws if the program is wrong. */
export async function checkFiles(
  { program, context, data, places, onRunning }: ReadRequest,
  { graph, initial, model }: Pick<Training, 'graph' | 'initial' | 'model'>,
): Promise<CheckedFiles> {
  const unread: string[] = [];
  onRunning('data');
  const noBatch = await whyMissing(async () => {
    const opened = data ?? (await ProgramData.open(program, context));
    await opened.training(wantedBy(graph), { ...context, steps: 1 }).next();
  });
  if (noBatch !== undefined) unread.push(`its data was not checked: ${noBatch}`);
  const source = sourceOf(program, context.parameters);
  if (source === undefined) return { unread };
  const name = jobIn(source);
  if (name !== undefined && (await earlierJob(places.checkpoints, { ...places.job, name }, disk)) === undefined)
    return { unread: [...unread, `its weights were not checked: no job ${name} was trained here`] };
  onRunning('initialWeights');
  let initialWeights: readonly string[] = [];
  const check = async () => {
    const given = await givenWeights(source, places);
    initialWeights = fitSentences(withWeights(initial, model.weights, given), source);
  };
  // Workers may have other volumes and another network, but they look for a relative path beside the program.
  const isElsewhere = isAbsolute(source) || URL.canParse(source);
  if (!isElsewhere) await check();
  const noWeights = isElsewhere ? await whyMissing(check) : undefined;
  if (noWeights !== undefined) unread.push(`its weights were not checked: ${noWeights}`);
  return { unread, initialWeights };
}

/** Runs `check`. Returns the reason if a file or a server is missing on this machine, since workers may have it. */
async function whyMissing(check: () => Promise<void>): Promise<string | undefined> {
  try {
    await check();
    return undefined;
  } catch (error) {
    for (let cause = error; cause instanceof Error; cause = cause.cause) {
      if ('syscall' in cause) return cause.message + adviceOnPath(cause);
    }
    throw error;
  }
}
