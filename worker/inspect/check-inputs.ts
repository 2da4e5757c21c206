import { isAbsolute } from 'node:path';
import { disk } from '../checkpoint/directory.ts';
import { earlierJob } from '../checkpoint/jobs.ts';
import type { Training } from '../compile/build.ts';
import { wantedBy } from '../data/batch.ts';
import { ProgramData } from '../data/program-data.ts';
import { givenWeights, jobIn, type Places } from '../model-files/given-weights.ts';
import { fitSentences, sourceOf, withWeights } from '../model-files/initial-weights.ts';
import type { DataContext, TrainingProgram } from '../program/define.ts';
import { adviceOnPath } from '../program/program-error.ts';

/** What is known of the files that a program reads. */
export interface InputCheck {
  /** What was not checked and why. */
  skipped: readonly string[];
  /** How the weights of a file that the program starts with fit the model, in sentences. */
  initialWeights?: readonly string[];
}

export interface InputCheckRequest {
  program: TrainingProgram;
  context: Omit<DataContext<unknown>, 'tf'>;
  /** If it is open already. */
  data: ProgramData | undefined;
  places: Places;
  /** Called with the part of the program that is read next. */
  onRunning: (part: string | undefined) => void;
}

/** Checks a program's first batch and its initial weights. Throws if the program is wrong. */
export async function checkInputs(
  { program, context, data, places, onRunning }: InputCheckRequest,
  { graph, initial, model }: Pick<Training, 'graph' | 'initial' | 'model'>,
): Promise<InputCheck> {
  const skipped: string[] = [];
  onRunning('data');
  const noBatch = await whyMissing(async () => {
    const opened = data ?? (await ProgramData.open(program, context));
    await opened.training(wantedBy(graph), { ...context, steps: 1 }).next();
  });
  if (noBatch !== undefined) skipped.push(`its data was not checked: ${noBatch}`);
  const source = sourceOf(program, context.parameters);
  if (source === undefined) return { skipped };
  const name = jobIn(source);
  if (name !== undefined && (await earlierJob(places.checkpoints, { ...places.job, name }, disk)) === undefined)
    return { skipped: [...skipped, `its weights were not checked: no job ${name} was trained here`] };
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
  if (noWeights !== undefined) skipped.push(`its weights were not checked: ${noWeights}`);
  return { skipped, initialWeights };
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
