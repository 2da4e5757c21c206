import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import type { InitialAdapter } from '../../program/pretrained.ts';
import { type Json, modelError, unsupportedValues } from './config.ts';

const names = z.array(z.string()).max(100_000);
const pattern = z.string().max(4096).refine(isRegularExpression);
const tokenIds = z.array(z.int().min(0)).max(100_000);

/** The settings of PEFT's `LoraConfig` that are implemented. */
const supported = z.object({
  peft_type: z.literal('LORA'),
  base_model_name_or_path: z.string(),
  revision: z.string().nullish(),
  r: z.int().min(1).default(8),
  lora_alpha: z.number().positive().default(8),
  lora_dropout: z.number().min(0).lt(1).default(0),
  use_rslora: z.boolean().default(false),
  rank_pattern: z.record(pattern, z.int().min(1)).nullish(),
  alpha_pattern: z.record(pattern, z.number().positive()).nullish(),
  target_modules: z.union([names, pattern]).nullish(),
  exclude_modules: z.union([names, pattern]).nullish(),
  layers_to_transform: z.union([z.int(), z.array(z.int())]).nullish(),
  target_parameters: names.nullish(),
  modules_to_save: names.nullish(),
  trainable_token_indices: z.union([tokenIds, z.record(z.string(), tokenIds)]).nullish(),
  bias: z.literal('none').optional(),
  // The other initializations, such as PiSSA, also change the base model.
  init_lora_weights: z.union([z.boolean(), z.enum(['gaussian', 'eva', 'orthogonal'])]).optional(),
});

function isRegularExpression(source: string): boolean {
  try {
    return new RegExp(source) instanceof RegExp;
  } catch {
    return false;
  }
}

/** Settings that do not change the logits, or only together with another one. */
const ignored =
  /^(task_type|inference_mode|auto_mapping|peft_version|fan_in_fan_out|megatron_core|qalora_group_size|layers_pattern|eva_config|runtime_config)$/;

/** PEFT saves every option that it has. One that is off is null, false or empty. */
const isOff = (value: unknown) => !value || (typeof value === 'object' && Object.keys(value).length === 0);

export interface AdapterConfig {
  base: { name: string; revision: string | undefined };
  lora: InitialAdapter;
  /** The tokens whose rows the adapter trains. */
  tokenIds: readonly number[];
}

/** Parses adapter_config.json. Throws ProgramError that names every option that is not implemented. */
export function parseAdapterConfig(name: string, json: Json): AdapterConfig {
  const { data, error } = supported.safeParse(json);
  const unknown = Object.keys(json).filter((key) => !(key in supported.shape) && !ignored.test(key));
  const given = data?.trainable_token_indices ?? [];
  const [ids = [], ...others] = isObject(given) ? Object.values(given) : [given];
  const problems = [
    ...unsupportedValues('adapter_config.json', json, error),
    ...unknown.filter((key) => !isOff(json[key])).map((key) => `${key} in adapter_config.json is not supported`),
    ...(others.every((each) => each.join() === ids.join()) ? [] : ['trainable_token_indices differs between modules']),
  ];
  if (data === undefined || problems.length > 0)
    throw modelError(name, ...problems, "merge the adapter with PEFT's merge_and_unload, and use the result");
  return {
    base: { name: data.base_model_name_or_path, revision: data.revision ?? undefined },
    lora: {
      rank: data.r,
      alpha: data.lora_alpha,
      dropout: data.lora_dropout,
      isRankStabilized: data.use_rslora,
      rankPattern: data.rank_pattern ?? {},
      alphaPattern: data.alpha_pattern ?? {},
      targetModules: data.target_modules ?? (data.target_parameters?.length ? [] : undefined),
      excludeModules: data.exclude_modules ?? [],
      layers: [data.layers_to_transform ?? []].flat(),
      targetParameters: data.target_parameters ?? [],
      modulesToSave: data.modules_to_save ?? [],
    },
    tokenIds: ids,
  };
}
