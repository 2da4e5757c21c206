import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import type { SymbolicTensor } from '../../../program/layers.ts';
import { callable, matching, optionProblems, options } from '../../../program/options.ts';
import type { Module, Modules } from './modules.ts';

/** A model without its head, and the heads that its family has in transformers. Only one of the heads is created. */
export interface Backbone {
  /** The inputs of the model. */
  inputs: SymbolicTensor | SymbolicTensor[];
  /** The `last_hidden_state` of transformers' `AutoModel`. */
  hiddenStates: SymbolicTensor;
  /** The modules that map the hidden states to the logits of tokens. Default: the model is no language model. */
  languageModelHead?: () => Module[];
  /** The modules that map the hidden states to the logits of classes. Default: `score`, on a decoder's last token. */
  classifierHead?: (numLabels: number) => Module[];
}

/** The settings that an architecture needs besides config.json, such as the sequence length. */
export interface Task {
  /** Returns the number of tokens per sample. Throws ProgramError if that number is unset or above `maxLength`. */
  sequenceLength: (maxLength: number) => number;
  /** The module path of a decoder's embedding and layers: `model`, or `model.language_model` if multimodal. */
  backbone: string;
  /** Adds the head that the job asks for, which may be none. `build` returns the result, as `decoder` does. */
  withHead: (backbone: Backbone) => { inputs: SymbolicTensor | SymbolicTensor[]; outputs: SymbolicTensor };
}

/** Describes how to build the models of one transformers `model_type`. */
export interface Architecture<Schema extends z.ZodObject = z.ZodObject> {
  /** The `model_type` of config.json. */
  modelType: string;
  /**
   * The supported transformers classes. A causal language model's class ends in `CausalLM` or `LMHeadModel`. The
   * classifier of `…ForCausalLM` is `…ForSequenceClassification` by default, and false if transformers has none.
   */
  classes: { languageModel?: string; classifier?: string | false };
  /** The supported settings of config.json, with transformers' defaults. A model with other settings is refused. */
  config: Schema;
  /** Matches the settings of config.json that are accepted but ignored, because transformers ignores them too. */
  unusedSettings?: RegExp;
  /**
   * Returns the modules of the backbone that transformers does not load, such as `layers.46`. The model's files may
   * still contain weights for these modules. An export copies those weights from the base model. Default: none.
   */
  unusedModules?(config: z.output<Schema>): string[];
  /**
   * Matches the weight keys of heads for other tasks. These weights are skipped, since this model has its own head. Any
   * other unknown key in the model's files is an error, except for a decoder's `lm_head` and `score`. Default: none.
   */
  otherHeads?: RegExp;
  /** The modules that LoRA adapts if `lora.targetModules` is unset. Default: `q_proj` and `v_proj`. */
  loraTargets?: readonly string[];
  /**
   * Whether the `embed_tokens` module normalizes its output in transformers. If true, `embed_tokens` cannot have a LoRA
   * adapter, although a LoRA job can still train all of the module's weights. PEFT does not normalize the adapter's
   * output, so merging the adapter would change the model's results. Default: false.
   */
  hasNormalizedEmbedding?: boolean;
  /** Converts a parameter's name to its key in model.safetensors. Needed only if the name and the key differ. */
  savedKey?: (name: string) => string;
  /** Returns the result of `decoder` or `task.withHead`. Only weights that `nn` creates are loaded and exported. */
  build(
    nn: Modules,
    config: z.output<Schema>,
    task: Task,
  ): { inputs: SymbolicTensor | SymbolicTensor[]; outputs: SymbolicTensor };
}

export const architectures = new Map<unknown, Architecture>();

const architectureSchema = options({
  modelType: z.string(),
  classes: options({
    languageModel: z.string().optional(),
    classifier: z.union([z.string(), z.literal(false)]).optional(),
  }),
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
 * Registers an architecture, like `AutoModel.register` of transformers. `fromPretrained` and `fromConfig` can then
 * build models of its `model_type`. Any earlier definition of that type is replaced. To use the architecture in a
 * built-in program, make it the default export of a file. Then name that file in `training.program.architecture`.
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
/**
 * The schemas for a model's number of layers and for its width. The upper limits prevent a bad config.json from
 * exhausting memory while the layers are built. For comparison, Llama 3.1 405B has 126 layers.
 */
export const depth = size.max(256);
export const width = size.max(2 ** 15);
export const positive = z.number().positive();
export const probability = z.number().min(0).lt(1);
/** The schema of a setting that must be unset or equal to `value`, because no other value is implemented. */
export const only = (value: string | number | boolean) => z.literal(value).optional();

/** Says how to remove settings from config.json. A manifest needs a string, because `kubectl apply` removes nulls. */
export function removalAdvice(keys: readonly string[]): string {
  const json = `{${keys.map((key) => `${JSON.stringify(key)}: null`).join(', ')}}`;
  const spellings = `config: '${json}' in a manifest, or config: ${json} for fromPretrained`;
  return `write ${spellings}, and keep your other overrides within the braces`;
}
