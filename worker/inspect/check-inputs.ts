import { isAbsolute } from 'node:path';
import { finishedModel, jobIn } from '../checkpoint/earlier-model.ts';
import type { CompiledTraining } from '../compile/build.ts';
import { feedSpecs } from '../data/batch.ts';
import { ProgramData } from '../data/program-data.ts';
import type { DataSummary } from '../data/scope.ts';
import type { OverlapReport } from '../data/validation-overlap.ts';
import { adviceOnPath, ProgramError } from '../errors/program-error.ts';
import { needsExample } from '../graph/loss/objective.ts';
import { isS3 } from '../io/storage/location.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { S3Error } from '../io/storage/s3-client.ts';
import { matchMessages } from '../models/files/initial-weights.ts';
import { checkListedWeights } from '../models/hugging-face/load-weights.ts';
import { matchPretrainedWeights, type WeightSourceContext } from '../models/pretrained-weights.ts';
import type { DataContext, TrainingProgram } from '../program/define.ts';
import { initialWeightsSource } from '../program/pretrained.ts';

export interface InputCheck {
  skipped: readonly string[];
  /** A summary of how the rows of each text dataset became samples. */
  data?: readonly DataSummary[];
  /** Describes a NaN or infinity in the data. If the job cannot tolerate such values, `checkInputs` throws instead. */
  nonFinite?: string;
  /** Says how many validation samples are trained. If a random split has caused that, `checkInputs` throws instead. */
  overlap?: string;
  /** Messages on how well the initial weights match the model. */
  initialWeights?: readonly string[];
}

export interface InputCheckRequest {
  program: TrainingProgram;
  context: Omit<DataContext<unknown>, 'tf'>;
  data: ProgramData | undefined;
  places: WeightSourceContext;
  /** Whether `training.maxSkippedSteps` is set. */
  skipsSteps: boolean;
  /** Whether the job trains a program of the user's. The built-in programs count their overlap by rows. */
  countsOverlap: boolean;
  /** Whether `checkpoint.resumeFrom` is set. */
  resumes: boolean;
  /** Called before each field of the training program is checked, with the field's name, such as `data`. */
  onRunning: (part: string | undefined) => void;
}

/** Throws if a program's first batches or initial weights are invalid, or if its data is not finite. */
export async function checkInputs(
  request: InputCheckRequest,
  training: Pick<CompiledTraining, 'graph' | 'microBatchSize' | 'initializers' | 'model' | 'validation'>,
): Promise<InputCheck> {
  const { program, context, data, onRunning } = request;
  let summaries: readonly DataSummary[] = [];
  let nonFinite: string | undefined;
  let overlap: OverlapReport | undefined;
  onRunning('data');
  const noBatch = await unavailableReason(async () => {
    const opened = data ?? (await ProgramData.open(program, context));
    const specs = feedSpecs(training.graph);
    await opened.training(specs, { ...context, microBatchSize: training.microBatchSize, steps: 1 }).next();
    summaries = opened.summaries;
    nonFinite = await opened.findNonFinite(specs, () => performance.now());
    if (training.validation === undefined) return;
    if (request.countsOverlap) overlap = await opened.overlap(specs);
    const { graph, batchSize } = training.validation.evaluation;
    const batches = opened.validationData(feedSpecs(graph), { ...context, batchSize });
    const { done } = await batches.next();
    await batches.return();
    if (done) throw new ProgramError('badData', 'validation.data has no samples; return some, or remove validation');
    summaries = opened.summaries;
  });
  if (overlap?.isLeak && !request.resumes) throw new ProgramError('badData', overlap.message);
  // Allow non-finite data if steps may be skipped, or if the loss is custom. A custom loss may mask NaN labels.
  if (nonFinite !== undefined && !request.skipsSteps && !needsExample(program.loss))
    throw new ProgramError('badBatch', `${nonFinite}; replace the value or remove the sample`);
  const skipped = noBatch === undefined ? [] : [`its data was not checked: ${noBatch}`];
  return {
    ...(await checkWeights(request, training, skipped)),
    ...(summaries.length > 0 && { data: summaries }),
    ...(nonFinite && { nonFinite }),
    ...(overlap && { overlap: overlap.message }),
  };
}

async function checkWeights(
  { program, context, places, onRunning }: InputCheckRequest,
  { initializers, model }: Pick<CompiledTraining, 'initializers' | 'model'>,
  skipped: string[],
): Promise<InputCheck> {
  const source = initialWeightsSource(program, context.parameters, model);
  if (source === undefined) return { skipped };
  const pretrained = source === model.pretrained?.source?.name ? model.pretrained.source : undefined;
  const onHub = [pretrained, pretrained?.adapter].flatMap((each) => (each?.commit === undefined ? [] : each.name));
  if (onHub.length > 0) {
    await checkListedWeights(model.pretrained!, initializers);
    const message = `rank 0 will load the weights of ${onHub.join(' and ')} from the Hugging Face Hub or its cache`;
    return { skipped, initialWeights: [message] };
  }
  const name = jobIn(source);
  if (name !== undefined && isS3(places.earlier.directory))
    return { skipped: [...skipped, `its weights were not checked: job ${name} is in S3`] };
  const earlier = name === undefined ? undefined : await finishedModel(name, places.earlier, defaultStorage);
  if (earlier !== undefined && 'kind' in earlier && earlier.kind === 'missing')
    return { skipped: [...skipped, `its weights were not checked: no job ${name} has finished here`] };
  onRunning('initialWeights');
  let initialWeights: readonly string[] = [];
  const check = async () => {
    initialWeights = matchMessages(
      await matchPretrainedWeights({ source, context: places }, initializers, model),
      source,
    );
  };
  // If an absolute path or a URL is unreachable from this machine, skip the check. The workers may still reach it.
  const isExternal = isAbsolute(source) || URL.canParse(source);
  if (!isExternal) await check();
  const noWeights = isExternal ? await unavailableReason(check) : undefined;
  if (noWeights !== undefined) skipped.push(`its weights were not checked: ${noWeights}`);
  return { skipped, initialWeights };
}

/**
 * Runs `check`. If a file or server is unavailable on this machine, returns the reason instead of throwing. The workers
 * may still be able to reach the file or server.
 */
export async function unavailableReason(check: () => Promise<void>): Promise<string | undefined> {
  try {
    await check();
    return undefined;
  } catch (error) {
    for (let cause = error; cause instanceof Error; cause = cause.cause) {
      if (cause instanceof S3Error) return `S3: ${cause.message}`;
      if ('syscall' in cause) return cause.message + adviceOnPath(cause);
    }
    throw error;
  }
}
