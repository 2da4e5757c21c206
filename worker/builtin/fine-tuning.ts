import { z } from 'zod';
import { ProgramError } from '../errors/program-error.ts';
import { probability } from '../models/hugging-face/architectures/architecture.ts';
import { loraConfig } from '../models/hugging-face/architectures/lora-targets.ts';
import type { BuildOptions } from '../models/hugging-face/build-model.ts';
import { modelError } from '../models/hugging-face/config.ts';
import { fromPretrained, type PretrainedOptions } from '../models/hugging-face/from-pretrained.ts';
import type { IndexedDataset, OptimizerOptions } from '../program/define.ts';

export const fineTuningParameters = z.object({
  model: z.string('must be owner/name on the Hugging Face Hub, job:NAME, an s3:// URL, or the path of a folder'),
  revision: z.string().optional(),
  config: z.record(z.string(), z.unknown()).optional(),
  data: z.string('must be the location of the training data'),
  validationData: z.string().optional(),
  validationSplit: z
    .number()
    .min(0)
    .refine((size) => size < 1 || Number.isInteger(size), 'must be a fraction below 1, or a number of rows')
    .optional(),
  validationEverySteps: z.int().min(1).optional(),
  validationEveryEpochs: z.int().min(1).optional(),
  maxSkippedSamples: z.int().min(0).default(0),
  lora: loraConfig.optional(),
  quantization: z.literal('nf4').optional(),
  attentionDropout: probability.default(0),
  learningRate: z.number().positive().optional(),
  lrSchedulerType: z.enum(['linear', 'cosine', 'constant']).default('linear'),
  warmupSteps: z.int().min(0).optional(),
  warmupRatio: z.number().min(0).max(1).optional(),
  weightDecay: z.number().min(0).default(0),
  maxGradNorm: z.number().min(0).default(1),
  gradientAccumulationSteps: z.int().min(1).default(1),
});
type Parameters = Omit<z.output<typeof fineTuningParameters>, 'data' | 'validationData'> & { validationData?: unknown };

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
  const { lora, learningRate, lrSchedulerType, warmupSteps, warmupRatio, weightDecay, gradientAccumulationSteps } =
    parameters;
  return {
    kind: 'adamw',
    learningRate: {
      peak: learningRate ?? (lora ? 5e-4 : 5e-5),
      ...(warmupSteps !== undefined && { warmupSteps }),
      ...(warmupRatio !== undefined && { warmupRatio }),
      ...(lrSchedulerType !== 'constant' && { decay: lrSchedulerType }),
    },
    epsilon: 1e-8,
    weightDecay: { rate: weightDecay, except: 'vectors' },
    ...(parameters.maxGradNorm > 0 && { clip: { globalNorm: parameters.maxGradNorm } }),
    gradientAccumulationSteps,
  };
}

export function checkValidation(parameters: Parameters, context: z.RefinementCtx): void {
  const { validationData, validationSplit, validationEverySteps: steps, validationEveryEpochs: epochs } = parameters;
  const refuse = (name: string, message: string) => context.addIssue({ code: 'custom', path: [name], message });
  if (validationData !== undefined && validationSplit !== undefined)
    refuse('validationSplit', 'set only it or validationData');
  if (steps && epochs) refuse('validationEverySteps', 'set only it or validationEveryEpochs');
  if (validationSplit === 0 && (steps ?? epochs))
    refuse('validationSplit', '0 turns validation off; remove its interval');
}

export const validationSchedule = ({ validationSplit, validationEverySteps, validationEveryEpochs = 1 }: Parameters) =>
  validationSplit !== 0 &&
  (validationEverySteps === undefined ? { everyEpochs: validationEveryEpochs } : { everySteps: validationEverySteps });

export type Split = 'training' | 'validation';

/**
 * Assigns one of every `blockSize` consecutive samples to validation. Even if the data is sorted by class, each class
 * then gets its share. A hash picks the sample within each block, because a fixed offset would always hit the same
 * class if the classes alternate. Sample 0 is always in validation.
 * @param blockSize above 1, and not necessarily an integer
 */
export function splitOf(index: number, blockSize = 10): Split {
  // The tolerance of 1e-6 prevents a rounding error from moving the dataset's last sample into an extra block.
  const startOf = (block: number) => Math.ceil(block * blockSize - 1e-6);
  const block = Math.floor((index + 1e-6) / blockSize);
  const mixed = Math.imul(block, 0x9e3779b1);
  const hash = Math.imul(mixed ^ (mixed >>> 15), 0x85ebca6b) >>> 0;
  const chosen = startOf(block) + Math.floor(((startOf(block + 1) - startOf(block)) * hash) / 2 ** 32);
  return index === chosen ? 'validation' : 'training';
}

/** Returns a function that assigns each sample to a split. Throws ProgramError if no training samples are left. */
export function splitterOf(
  { validationData, validationSplit = 0.1 }: Parameters,
  total: number,
): (index: number) => Split {
  if (validationData !== undefined || validationSplit === 0) return () => 'training';
  const heldOut = validationSplit < 1 ? Math.ceil(total * validationSplit) : validationSplit;
  if (heldOut >= total && total > 0) {
    const problem = `validation would take ${heldOut} of the ${total} distinct rows or images of data`;
    throw new ProgramError('badData', `${problem}; add data, lower validationSplit, or set validationData`);
  }
  return (index) => splitOf(index, (validationSplit < 1 ? 1 : total) / validationSplit);
}

export async function openSplit(
  split: Split,
  parameters: z.output<typeof fineTuningParameters>,
  open: (location: string) => IndexedDataset | Promise<IndexedDataset>,
): Promise<IndexedDataset> {
  const { data, validationData } = parameters;
  if (validationData !== undefined) return await open(split === 'training' ? data : validationData);
  const all = await open(data);
  const splitAt = splitterOf(parameters, all.numSamples);
  const indices = new Uint32Array(all.numSamples).map((_, index) => index).filter((index) => splitAt(index) === split);
  return { ...all, numSamples: indices.length, getItem: (index, random) => all.getItem(indices[index]!, random) };
}
