import { jobIn } from '../checkpoint/earlier-model.ts';
import { listCheckpoints } from '../checkpoint/job-directory.ts';
import { earlierJob, type JobFile, missingJobMessage } from '../checkpoint/jobs.ts';
import type { StateLayout } from '../checkpoint/state-buffer.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import type { DownloadProgress } from '../hub/repository.ts';
import { baseOpener } from '../hugging-face/base-model.ts';
import { matchStateDict, openAdapter, openStateDict, unusedAdapter } from '../hugging-face/load-weights.ts';
import { isOfExperts, isOfRouter } from '../hugging-face/state-dict.ts';
import { matchWeights, type WeightMatch } from '../model-files/initial-weights.ts';
import type { TrainedModel } from '../model-files/layers-format.ts';
import { dequantized, matchQuantized } from '../model-files/quantized-weights.ts';
import { type OpenBase, readModel } from '../model-files/read-model.ts';
import { readWeights } from '../model-files/read-weights.ts';
import { type ModelLocation, type PretrainedSource, quantizedShapes } from '../program/pretrained.ts';
import { ProgramError } from '../program/program-error.ts';
import { defaultStorage } from '../storage/open-storage.ts';
import { StorageError } from '../storage/storage-error.ts';

/** Says which weights of a Hugging Face model LoRA trains. Empty without LoRA. */
export function describeLora({ pretrained }: Pick<SavedModel, 'pretrained'>): string[] {
  if (pretrained?.adapterConfig === undefined) return [];
  const listed = (setting: string) => (pretrained.adapterConfig![setting] ?? []) as string[];
  const shortName = (name: string) => /(\w*experts?\.)?\w+$/.exec(name.replace(/\.weight$/, ''))![0];
  const shortNames = (names: string[]) => new Set(names.map(shortName));
  const adapted = [...shortNames([...listed('target_modules'), ...listed('target_parameters')])];
  const saved = [...shortNames(listed('modules_to_save'))].map((name) => `all of ${name}`);
  const trained = `LoRA trains ${[...adapted, ...saved].join(', ')}`;
  const adaptedWeights = pretrained.weights.map(({ adapts = '' }) => ({ name: adapts }));
  if (!pretrained.weights.some(isOfExperts)) return [trained];
  const frozenRouters = adaptedWeights.some(isOfRouter) ? undefined : 'the routers';
  const frozenExperts = frozenRouters === undefined ? 'the experts' : 'the experts and their routers';
  const frozen = adaptedWeights.some(isOfExperts) ? frozenRouters : frozenExperts;
  return [frozen === undefined ? trained : `${trained}; ${frozen} are frozen`];
}

/** Context for resolving the path or job name in `initialWeights`. */
export interface WeightSourceContext {
  /** Base directory for relative paths. */
  program: string;
  checkpoints: string;
  /** The job that loads the weights. */
  job: Pick<JobFile, 'namespace' | 'uid'>;
}

/** Opens the result of `initialWeightsSource` and matches it to the model. Throws ProgramError if that fails. */
export async function matchPretrainedWeights(
  { source, context }: { source: string; context: WeightSourceContext },
  layout: StateLayout,
  { weights, pretrained }: SavedModel,
  onDownload?: (progress: DownloadProgress) => void,
): Promise<WeightMatch> {
  const quantized = quantizedShapes(pretrained);
  if (pretrained?.source?.name === source) {
    const stateDict = await openStateDict(pretrained.source);
    const adapter = await openAdapter(pretrained);
    const match = (each: StateLayout) => matchStateDict(source, each, pretrained, stateDict, adapter);
    const found = await matchQuantized(layout, quantized, match);
    const unused = [...found.unused, ...(await unusedAdapter(pretrained.source))];
    return { ...found, unused, origin: describeOrigin(pretrained.source) };
  }
  const job = jobIn(source);
  const openBase = baseOpener({ onProgress: onDownload });
  const { model, checkpoint } = job === undefined ? {} : await modelOfJob(job, context, openBase);
  const file = model
    ? [...dequantized(model, quantized.keys()).tensors.values()]
    : await readWeights(source, context.program, openBase);
  // Those of an earlier job's checkpoint may be quantized already.
  for (const { name, shape } of file) if (shape.length === 1) quantized.delete(name);
  return {
    ...(await matchQuantized(layout, quantized, (each) => matchWeights(each, weights, file))),
    ...(checkpoint && { checkpoint }),
  };
}

function describeOrigin({ adapter, ...base }: PretrainedSource): string {
  const nameOf = ({ name, job }: ModelLocation) => (job === undefined ? name : `job:${job}`);
  return adapter === undefined ? nameOf(base) : `${nameOf(base)} and the adapter of ${nameOf(adapter)}`;
}

/** The newest usable checkpoint of an earlier job. Throws ProgramError if it has none. */
async function modelOfJob(
  name: string,
  { checkpoints: directory, job: current }: WeightSourceContext,
  openBase: OpenBase,
): Promise<Pick<WeightMatch, 'checkpoint'> & { model: TrainedModel }> {
  const job = await earlierJob(directory, { ...current, name }, defaultStorage);
  const files = job === undefined ? [] : await listCheckpoints({ directory, jobUid: job.uid }, defaultStorage);
  const problems: string[] = [];
  for (const { path } of files.toSorted((a, b) => b.step - a.step || b.attempt - a.attempt)) {
    try {
      const { model, step } = await readModel(path, defaultStorage, openBase);
      return { model, checkpoint: { step, passedOver: problems[0] } };
    } catch (error) {
      if (error instanceof StorageError && error.code !== 'unusable') throw error;
      problems.push((error as Error).message);
    }
  }
  const why = problems.length > 0 ? problems.join('; ') : missingJobMessage(directory, { ...current, name });
  throw new ProgramError('badWeights', `initialWeights is job:${name}, but ${why}`);
}
