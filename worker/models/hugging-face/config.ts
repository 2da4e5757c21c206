import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import { ProgramError } from '../../errors/program-error.ts';
import { parseBoundedJson } from '../../io/json.ts';
import { type Architecture, architectures, removalAdvice, size } from './architectures/architecture.ts';
import { type Multimodal, multimodalModels, textConfig } from './multimodal.ts';
import { unreadableFormat, unreadableFormatProblem } from './quantization-config.ts';

import './architectures/bert.ts';
import './architectures/distilbert.ts';
import './architectures/gemma.ts';
import './architectures/gemma4.ts';
import './architectures/glm.ts';
import './architectures/glm-moe.ts';
import './architectures/glm-moe-lite.ts';
import './architectures/gpt-oss.ts';
import './architectures/gpt2.ts';
import './architectures/granite.ts';
import './architectures/granite-hybrid.ts';
import './architectures/granite-moe.ts';
import './architectures/llama.ts';
import './architectures/muse-glimmer.ts';
import './architectures/nemotron-h.ts';
import './architectures/qwen.ts';
import './architectures/qwen-moe.ts';
import './architectures/qwen-next.ts';
import './architectures/resnet.ts';
import './architectures/vit.ts';

export type Json = Readonly<Record<string, unknown>>;

export const isCausal = (className: string) => /CausalLM$|LMHeadModel$|ConditionalGeneration$/.test(className);

export const causalModelTypes = () =>
  [...architectures.values()]
    .filter(({ classes }) => isCausal(classes.languageModel ?? ''))
    .map(({ modelType }) => modelType);

const common = z.object({
  model_type: z.string(),
  architectures: z.array(z.string()).default([]),
  initializer_range: z.number().positive().default(0.02),
  id2label: z.record(z.string(), z.string()).optional(),
  problem_type: z.unknown().optional(),
  num_labels: size.optional(),
  eos_token_id: z.unknown().optional(),
  quantization_config: z.unknown().optional(),
});

/** Settings for bookkeeping, generation and other libraries. They do not change the logits, and exports keep them. */
const ignoredSettings = new Set([
  ...'transformers_version transformers.js_config dtype torch_dtype label2id finetuning_task'.split(' '),
  ...'use_cache gradient_checkpointing chunk_size_feed_forward tokenizer_class task_specific_params'.split(' '),
  ...'return_dict output_attentions output_hidden_states do_sample max_length temperature top_k top_p'.split(' '),
  ...'bos_token_id pad_token_id sep_token_id cache_implementation unsloth_fixed unsloth_version'.split(' '),
  ...'sbert_ce_default_activation_function sentence_transformers function_to_apply'.split(' '),
]);

export interface ParsedConfig {
  name: string;
  architecture: Architecture;
  multimodal: Multimodal | undefined;
  json: Json;
  /** The parsed settings with their defaults. For a multimodal model, these are the settings of its text model. */
  settings: z.output<typeof common> & Json;
}

/**
 * Parses config.json. Throws a ProgramError that names every unknown or unsupported setting. A null setting counts as
 * unset, unless null has a special meaning, as it does for `sliding_window`.
 */
export function parseConfig(name: string, json: Json): ParsedConfig {
  const text = textConfig(json);
  const format = unreadableFormat(json);
  if (format !== undefined) throw modelError(name, unreadableFormatProblem(format, json));
  const architecture = architectures.get(text['model_type']);
  if (architecture === undefined) throw modelError(name, unsupportedType(json, text['model_type']));
  const schemas = new Map<string, z.ZodType>(Object.entries(architecture.config.shape));
  const isSet = ([key, value]: [string, unknown]) => value !== null || schemas.get(key)?.safeParse(null).success;
  const given = Object.fromEntries(Object.entries(text).filter(isSet));
  const shared = common.safeParse(given);
  const own = architecture.config.safeParse(given);
  const known = new Set(Object.keys({ ...common.shape, ...architecture.config.shape })).union(ignoredSettings);
  const problems = [shared, own].flatMap(({ error }) => unsupportedValues('config.json', given, error));
  const unknown = Object.keys(given).filter(
    (key) => !known.has(key) && !key.startsWith('_') && !architecture.unusedSettings?.test(key),
  );
  problems.push(...unknown.map((key) => `${key} in config.json is not supported`));
  if (unknown.length > 0)
    problems.push(`if ${unknown.length === 1 ? 'it has' : 'they have'} no effect, ${removalAdvice(unknown)}`);
  // This is the only setting outside of text_config that changes which weights transformers loads.
  if (text !== json && json['transformers_weights'])
    problems.push('transformers_weights in config.json is not supported; rename that file to model.safetensors');
  if (problems.length > 0 || !shared.success) throw modelError(name, ...problems);
  const multimodal = multimodalModels.get(json['model_type']);
  return { name, architecture, multimodal, json, settings: { ...own.data, ...shared.data } };
}

function unsupportedType(json: Json, type: unknown): string {
  const list = 'docs/reference/models.md#supported-models';
  const problem = `model_type ${JSON.stringify(type)} is not supported; choose a model from ${list}`;
  // defineArchitecture can add only text models, so do not suggest it for a multimodal model.
  if ('vision_config' in json && type === json['model_type']) return problem;
  return `${problem}, or add the type with defineArchitecture (docs/guides/architectures.md)`;
}

/** Matches an unquoted `Infinity`, but not the same word in a string. transformers 4 writes this invalid JSON. */
const bareInfinity = /-?Infinity(?=\]?,?\r?\n)/g;

/** Parses a model's JSON file. `Infinity` becomes `{ __float__: 'Infinity' }`, as in files of transformers 5. */
export function parseJson(model: string, file: string, content: Buffer): Json {
  try {
    const json = parseBoundedJson(content.toString('utf8').replaceAll(bareInfinity, '{"__float__":"$&"}'));
    if (isObject(json)) return json;
    throw new Error('expected an object');
  } catch (error) {
    throw modelError(model, `${file} is invalid: ${(error as Error).message}`);
  }
}

export function unsupportedValues(file: string, json: Json, error: z.ZodError | undefined): string[] {
  // Keep only the first validation issue of each setting. Otherwise an invalid array would give one issue per element.
  const byKey = new Map(error?.issues.toReversed().map((issue) => [issue.path[0], issue]));
  return [...byKey.values()].reverse().map(({ path, message }) => {
    const key = String(path[0]);
    return `${key}: ${JSON.stringify(json[key])?.slice(0, 200)} in ${file} is not supported (${message})`;
  });
}

/** The longest sequence that a text model takes, in tokens. Undefined if the config states no limit. */
export function contextLengthOf(settings: Json): number | undefined {
  const length = settings['max_position_embeddings'] ?? settings['n_positions'];
  if (typeof length !== 'number') return undefined;
  // RoBERTa's positions start after the id of its padding.
  const isRoberta = String(settings['model_type']).endsWith('roberta');
  return isRoberta ? length - Number(settings['pad_token_id'] ?? 1) - 1 : length;
}

/** The longest sequence for which LongRoPE uses its short factors. Undefined for other rotary embeddings. */
export function shortContextLengthOf(settings: Json): number | undefined {
  const rope = [settings['rope_parameters'], settings['rope_scaling']].filter(isObject);
  if (!rope.some((each) => 'long_factor' in each)) return undefined;
  // Phi-3 states the length beside its rotary parameters, and other models state it within them.
  const lengths = [settings, ...rope].map((each) => each['original_max_position_embeddings']);
  return lengths.find((length) => typeof length === 'number');
}

export function modelError(name: string, ...problems: string[]): ProgramError {
  return new ProgramError('badWeights', `${name}: ${problems.join('; ')}`);
}
