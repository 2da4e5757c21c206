import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import type { SymbolicTensor } from '../../../program/layers.ts';
import { callable, matching, optionProblems, options } from '../../../program/options.ts';
import type { Modules } from './modules.ts';

/** What a model takes from the options of `build`, and from the multimodal model that it may be part of. */
export interface Task {
  /** Returns the tokens per sample. Throws ProgramError if they are unset or above `maxLength`. */
  sequenceLength: (maxLength: number) => number;
  /** The classes of a classifier. Undefined for a language model. */
  numLabels: number | undefined;
  /** The module with a decoder's embedding and layers: `model`, or `model.language_model` in a multimodal model. */
  backbone: string;
}

/** A `model_type` of transformers. */
export interface Architecture<Schema extends z.ZodObject = z.ZodObject> {
  /** The `model_type` of config.json. */
  modelType: string;
  /** The supported classes. The name of a causal language model ends in `CausalLM` or `LMHeadModel`. */
  classes: Partial<Record<'languageModel' | 'classifier', string>>;
  /** The supported settings of config.json, with transformers' defaults. A model with other settings is refused. */
  config: Schema;
  /** Settings that the supported classes of transformers do not read either. */
  unusedSettings?: RegExp;
  /**
   * Modules of the backbone, such as `layers.46`, whose weights the files may have but transformers does not load. An
   * export copies them from the base model. Default: none.
   */
  unusedModules?(config: z.output<Schema>): string[];
  /**
   * The keys of the heads for other tasks, which the files may have and this model replaces by its own head. Any other
   * key that the model lacks is refused. Default: none.
   */
  otherHeads?: RegExp;
  /** The default of `lora.targetModules`. Default: `q_proj` and `v_proj`. */
  loraTargets?: readonly string[];
  /**
   * Whether `embed_tokens` normalizes its output in transformers. LoRA can then train this module only in full, because
   * merging an adapter would change the model's results. Default: false.
   */
  hasNormalizedEmbedding?: boolean;
  /** Converts a parameter's name to its key in model.safetensors, if they differ. */
  savedKey?: (name: string) => string;
  /** Connects the inputs to the logits. Only weights that `nn` creates are loaded and exported. */
  build(
    nn: Modules,
    config: z.output<Schema>,
    task: Task,
  ): { inputs: SymbolicTensor | SymbolicTensor[]; outputs: SymbolicTensor };
}

export const architectures = new Map<unknown, Architecture>();

const architectureSchema = options({
  modelType: z.string(),
  classes: options({ languageModel: z.string().optional(), classifier: z.string().optional() }),
  // The check avoids instanceof, because a program may bring its own copy of zod.
  config: matching((value) => isObject(value) && 'shape' in value, 'must be a zod object, such as decoderConfig'),
  unusedSettings: z.instanceof(RegExp).optional(),
  unusedModules: callable('must be a function').optional(),
  otherHeads: z.instanceof(RegExp).optional(),
  loraTargets: z.array(z.string()).optional(),
  hasNormalizedEmbedding: z.boolean().optional(),
  savedKey: callable('must be a function').optional(),
  build: callable('must be a function: (nn, config, task) => decoder(nn, config, task)'),
});

/**
 * Lets `fromPretrained` and `fromConfig` build models of a `model_type`, like `AutoModel.register` of transformers. It
 * replaces an earlier definition of that type. For a built-in program, make the result the default export of a file,
 * and name that file in `training.program.architecture`.
 * @throws TypeError if a field is invalid
 * @example
 * export default defineArchitecture({
 *   modelType: 'my_llama',
 *   classes: { languageModel: 'MyLlamaForCausalLM' },
 *   config: decoderConfig,
 *   build: (nn, config, task) => decoder(nn, config, task),
 * });
 */
export function defineArchitecture<Schema extends z.ZodObject>(
  architecture: Architecture<Schema>,
): Architecture<Schema> {
  const problems = optionProblems(architectureSchema, architecture, 'defineArchitecture');
  if (problems.length > 0) throw new TypeError(problems.join('; '));
  architectures.set(architecture.modelType, architecture);
  return architecture;
}

export const size = z
  .int()
  .min(1)
  .max(2 ** 24);
/** Depth and width are limited, because layers take memory before any weight is read. Llama 3.1 405B has 126 layers. */
export const depth = size.max(256);
export const width = size.max(2 ** 15);
export const positive = z.number().positive();
export const probability = z.number().min(0).lt(1);
/** A setting of which only the default is implemented. */
export const only = (value: string | number | boolean) => z.literal(value).optional();
