import { isObject } from '@hayate/crds/object-meta.ts';
import { z } from 'zod';
import type { InitialAdapter } from './architectures/lora-targets.ts';
import { type Json, modelError, unsupportedValues } from './config.ts';

const names = z.array(z.string()).max(100_000);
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
  target_modules: z.union([names, z.string().max(4096)]).nullish(),
  target_parameters: names.nullish(),
  modules_to_save: names.nullish(),
  trainable_token_indices: z.union([tokenIds, z.record(z.string(), tokenIds)]).nullish(),
  bias: z.literal('none').optional(),
  // The other initializations, such as PiSSA, also change the base model.
  init_lora_weights: z.union([z.boolean(), z.enum(['gaussian', 'eva', 'orthogonal'])]).optional(),
});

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
  const { r: rank, lora_alpha: alpha } = data;
  return {
    base: { name: data.base_model_name_or_path, revision: data.revision ?? undefined },
    lora: {
      rank,
      // Rank-stabilized LoRA (Kalajdzievski, 2023) scales by alpha / √rank.
      alpha: data.use_rslora ? alpha * Math.sqrt(rank) : alpha,
      dropout: data.lora_dropout,
      targetModules: data.target_modules ?? (data.target_parameters?.length ? [] : undefined),
      targetParameters: data.target_parameters ?? [],
      modulesToSave: data.modules_to_save ?? [],
    },
    tokenIds: ids,
  };
}
