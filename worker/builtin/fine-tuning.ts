import { parseOptional } from '@hayate/crds/optional-input.ts';
import { z } from 'zod';
import { includesHash, planSplit, sortedHashes } from '../data/content-split.ts';
import { groupedByCase } from '../data/labels/class-names.ts';
import { addSummary, dataScope, noteNewDefault, sharedAcrossThreads } from '../data/scope.ts';
import { quantizations } from '../engine/quantized-matrix.ts';
import { ProgramError } from '../errors/program-error.ts';
import { formatInteger, quoted } from '../format.ts';
import { probability } from '../models/hugging-face/architectures/architecture.ts';
import { loraConfig } from '../models/hugging-face/architectures/lora-targets.ts';
import type { BuildOptions } from '../models/hugging-face/build-model.ts';
import { modelError } from '../models/hugging-face/config.ts';
import { fromPretrained, type PretrainedOptions } from '../models/hugging-face/from-pretrained.ts';
import type { OptimizerOptions } from '../program/define.ts';

/** The overrides may be a string of JSON, because `kubectl apply` removes the nulls from a mapping. */
const configOverrides = z.preprocess(
  (given) => (typeof given === 'string' ? (parseOptional(given) ?? given) : given),
  z.record(z.string(), z.unknown(), `must be a mapping, or a string with a JSON object, such as '{"name": null}'`),
);

export const fineTuningParameters = z.object({
  model: z.string('must be owner/name on the Hugging Face Hub, job:NAME, an s3:// URL, or the path of a folder'),
  revision: z.string().optional(),
  config: configOverrides.optional(),
  data: z.string('must be the location of the training data'),
  validationData: z.string().optional(),
  validationSplit: z
    .number()
    .min(0)
    .refine((size) => size < 1 || Number.isInteger(size), 'must be a fraction below 1, or a number of rows')
    .optional(),
  validationEverySteps: z.int().min(1).optional(),
  validationEveryEpochs: z.int().min(1).optional(),
  earlyStoppingPatience: z.int().min(1).optional(),
  earlyStoppingThreshold: z.number().min(0).optional(),
  maxSkippedSamples: z.int().min(0).default(0),
  lora: loraConfig.optional(),
  quantization: z.enum(quantizations).optional(),
  attentionDropout: probability.default(0),
  learningRate: z.number().positive().optional(),
  lrSchedulerType: z.enum(['linear', 'cosine', 'cosine_with_min_lr', 'constant']).default('linear'),
  lrSchedulerKwargs: z
    .object({ minLr: z.number().min(0).optional(), minLrRate: z.number().min(0).max(1).optional() })
    .optional(),
  warmupSteps: z.int().min(0).optional(),
  warmupRatio: z.number().min(0).max(1).optional(),
  adamBeta1: z.number().min(0).lt(1).optional(),
  adamBeta2: z.number().min(0).lt(1).optional(),
  adamEpsilon: z.number().positive().default(1e-8),
  weightDecay: z.number().min(0).default(0),
  maxGradNorm: z.number().min(0).default(1),
});
type Parameters = Omit<z.output<typeof fineTuningParameters>, 'data' | 'validationData'> & { validationData?: unknown };

export const classesParameter = z
  .array(z.string())
  .min(2)
  .refine((names) => new Set(names).size === names.length, 'must not have a name twice')
  .optional();

type TokenizerParameters = Pick<PretrainedOptions, 'chatTemplate' | 'addedTokens'>;

/** @throws the error of {@link modelError} if `types` does not list the model's type */
export async function openModel(parameters: Parameters & TokenizerParameters, types?: string[]) {
  const { model, revision, config, chatTemplate, addedTokens } = parameters;
  const pretrained = await fromPretrained(model, { revision, config, chatTemplate, addedTokens });
  const type = String(pretrained.config['model_type']);
  if (types === undefined || types.includes(type)) return pretrained;
  throw modelError(model, `the program needs a model of type ${types.join(', ')}, not ${type}`);
}

export const buildOptions = ({
  lora,
  quantization,
  attentionDropout,
  routerAuxLossCoef,
}: Parameters & Pick<BuildOptions, 'routerAuxLossCoef'>) => ({
  lora,
  quantization,
  attentionDropout,
  routerAuxLossCoef,
});

export const maxSkippedSamples = (parameters: Parameters) => parameters.maxSkippedSamples;

/** Uses the defaults of the transformers Trainer, except that LoRA gets ten times the learning rate. */
export function optimizer(parameters: Parameters): OptimizerOptions {
  const { lora, learningRate, lrSchedulerType, warmupSteps, warmupRatio, weightDecay } = parameters;
  const { adamBeta1, adamBeta2, lrSchedulerKwargs: { minLr, minLrRate } = {} } = parameters;
  const peak = learningRate ?? (lora ? 5e-4 : 5e-5);
  const end = minLrRate === undefined ? minLr : minLrRate * peak;
  return {
    kind: 'adamw',
    learningRate: {
      peak,
      ...(warmupSteps !== undefined && { warmupSteps }),
      ...(warmupRatio !== undefined && { warmupRatio }),
      ...(lrSchedulerType !== 'constant' && { decay: lrSchedulerType === 'linear' ? 'linear' : 'cosine' }),
      ...(end !== undefined && { end }),
    },
    ...(adamBeta1 !== undefined && { beta1: adamBeta1 }),
    ...(adamBeta2 !== undefined && { beta2: adamBeta2 }),
    epsilon: parameters.adamEpsilon,
    weightDecay: { rate: weightDecay, except: 'vectors' },
    ...(parameters.maxGradNorm > 0 && { clip: { globalNorm: parameters.maxGradNorm } }),
  };
}

const singleLabel = 'single_label_classification';

export function checkCombinations(parameters: Parameters, context: z.RefinementCtx): void {
  const { validationData, validationSplit, validationEverySteps: steps, validationEveryEpochs: epochs } = parameters;
  const refuse = (name: string, message: string) => context.addIssue({ code: 'custom', path: [name], message });
  if (validationData !== undefined && validationSplit !== undefined)
    refuse('validationSplit', 'set only it or validationData');
  if (steps && epochs) refuse('validationEverySteps', 'set only it or validationEveryEpochs');
  if (validationSplit === 0 && (steps ?? epochs ?? parameters.earlyStoppingPatience))
    refuse('validationSplit', '0 turns validation off; remove its interval and earlyStoppingPatience');
  if (parameters.earlyStoppingThreshold !== undefined && parameters.earlyStoppingPatience === undefined)
    refuse('earlyStoppingThreshold', 'needs earlyStoppingPatience');
  if ((parameters.config?.['problem_type'] ?? singleLabel) !== singleLabel)
    refuse('config', 'remove problem_type; text-classification has the parameter problemType');
  const minimums = Object.keys(parameters.lrSchedulerKwargs ?? {}).length;
  const hasMinimum = parameters.lrSchedulerType === 'cosine_with_min_lr';
  if (hasMinimum && minimums !== 1) refuse('lrSchedulerKwargs', 'must have either minLr or minLrRate');
  if (!hasMinimum && minimums > 0) refuse('lrSchedulerKwargs', 'needs lrSchedulerType: cosine_with_min_lr');
}

export function validationSchedule(parameters: Parameters) {
  const { validationSplit, validationEverySteps: everySteps, validationEveryEpochs: everyEpochs = 1 } = parameters;
  const { earlyStoppingPatience: patience, earlyStoppingThreshold: minDelta = 0 } = parameters;
  const interval = everySteps === undefined ? { everyEpochs } : { everySteps };
  return validationSplit !== 0 && { ...interval, ...(patience !== undefined && { patience, minDelta }) };
}

export type Split = 'training' | 'validation';

/**
 * Splits `data` by content, and records the split for the job's warnings and checkpoints.
 * @param key identifies the data among the values that a rank's threads share
 * @param hashes returns the split hashes of all rows or images of `data`
 * @param highestOfClasses for each class of a classifier, the highest hash of its rows
 * @throws ProgramError if there are too few distinct rows
 */
export function splitData(
  { validationData, validationSplit = 0.1 }: Parameters,
  noun: 'row' | 'image',
  key: unknown,
  hashes: () => Float64Array[],
  highestOfClasses: readonly number[] = [],
) {
  const sorted = sharedAcrossThreads(JSON.stringify(['split hashes', key]), () => sortedHashes(hashes()));
  const split = planSplit(sorted, validationData === undefined ? validationSplit : 0, noun, highestOfClasses);
  const { lowestTrainedHash, validatedHashes, keptHashes, warning } = split;
  if (keptHashes !== undefined) noteNewDefault(`the split keeps a ${noun} of every class for training`);
  const scope = dataScope();
  scope.split = split;
  if (warning !== undefined) {
    const trained = formatInteger(sorted.length - validatedHashes.length);
    const message = `split of the ${noun}s: ${trained} for training, ${formatInteger(validatedHashes.length)} for validation`;
    scope.summaries.set('split', { message, warning, sample: undefined });
  }
  return {
    splitOf: (hash: number): Split => (hash < lowestTrainedHash && !keptHashes?.has(hash) ? 'validation' : 'training'),
    isInData: (hash: number) => includesHash(sorted, hash),
  };
}

/**
 * Records which classes of a classifier have rows in a split, for {@link warnOfUnvalidatedClasses}.
 * @param sizes the number of rows of each class, in one source
 */
export function recordClassSizes(split: Split, classes: readonly string[], sizes: readonly number[]): void {
  const recorded = (dataScope().classesWithRows ??= { training: new Set(), validation: new Set() });
  for (const [label, name] of classes.entries()) if (sizes[label]! > 0) recorded[split].add(name);
}

/**
 * Throws ProgramError if two classes differ only in case, which is usually a typo, but not for letters.
 * @param where names the data in the message
 * @param named lists of classes that were named on purpose, such as those of the base model
 */
export function refuseAlikeClasses(
  classes: readonly string[],
  where: string,
  named: readonly (readonly string[])[],
): void {
  const groups = groupedByCase(classes);
  const isIntended = (names: string[]) => named.some((list) => names.every((name) => list.includes(name)));
  const alike = groups.find((names) => names.length > 1 && !isIntended(names));
  if (alike === undefined) return;
  const problem = `${where} has the classes ${alike.map(quoted).join(' and ')}, which differ only in case`;
  const merged = groups.map(([first]) => first!);
  const advice = `if they are one class, set ${classesLine(merged)}; if not, set ${classesLine(classes)}`;
  throw new ProgramError('badData', `${problem}; ${advice}`);
}

const maxClassesInLine = 20;

/** Writes the parameter `classes` as a line of a manifest. */
export function classesLine(classes: readonly string[]): string {
  const listed = classes.slice(0, maxClassesInLine).map(quoted);
  return `classes: [${listed.join(', ')}${classes.length > listed.length ? ', …' : ''}]`;
}

const maxNamedClasses = 5;

/** Warns of the classes that are trained but never validated. Call it once the sources of both splits are open. */
export function warnOfUnvalidatedClasses({ validationData }: Parameters, noun: 'row' | 'image'): void {
  const { training, validation } = dataScope().classesWithRows!;
  const lacking = [...training.difference(validation)];
  if (lacking.length === 0) return;
  const names = lacking.slice(0, maxNamedClasses).map((name) => quoted(name.slice(0, 24)));
  if (lacking.length > maxNamedClasses) names.push('…');
  const share = `${formatInteger(lacking.length)} of the ${formatInteger(training.size)} trained classes`;
  const message = `validation data: no ${noun}s of ${share} (${names.join(', ')})`;
  const advice =
    validationData === undefined
      ? 'raise validationSplit, or set validationData'
      : `add ${noun}s of every class to validationData`;
  addSummary(message, `${message}, so the metrics may look too good; ${advice}`);
}
