import { z } from 'zod';
import type { InitialAdapter, PretrainedInfo, TrainableTokens, WeightMapping } from '../../program/pretrained.ts';
import { moduleOfParameter, nameInEveryVersion, parseAdapterKey } from './adapter-weights.ts';
import { isWithin, type LoraSize, type LoraTargets, settingsIn, targetsModule } from './architectures/lora-targets.ts';
import { isCausal, type Json, modelError, unsupportedValues } from './config.ts';
import { exportedName } from './state-dict.ts';

const names = z.array(z.string()).max(100_000);
const pattern = z.string().max(4096).refine(isRegularExpression);
const tokenIds = z.array(z.int().min(0)).max(100_000);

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
  ensure_weight_tying: z.boolean().nullish(),
  bias: z.literal('none').optional(),
  // Other initializations, such as PiSSA, are refused, because they also change the base model.
  init_lora_weights: z.union([z.boolean(), z.enum(['gaussian', 'eva', 'orthogonal'])]).optional(),
});

function isRegularExpression(source: string): boolean {
  try {
    return new RegExp(source) instanceof RegExp;
  } catch {
    return false;
  }
}

/** Settings that can be ignored. On their own, they do not change the model's output. */
const ignored =
  /^(task_type|inference_mode|auto_mapping|peft_version|fan_in_fan_out|megatron_core|qalora_group_size|layers_pattern|eva_config|runtime_config)$/;

/** Whether a PEFT option is turned off. PEFT saves unused options too, as null, false or an empty value. */
const isOff = (value: unknown) => !value || (typeof value === 'object' && Object.keys(value).length === 0);

export interface AdapterConfig {
  base: { name: string; revision: string | undefined };
  lora: InitialAdapter;
  tokenIds: TrainableTokens;
}

/** Parses adapter_config.json. Throws ProgramError that names every option that is not implemented. */
export function parseAdapterConfig(name: string, json: Json): AdapterConfig {
  const { data, error } = supported.safeParse(json);
  const unknown = Object.keys(json).filter((key) => !(key in supported.shape) && !ignored.test(key));
  const given = data?.trainable_token_indices ?? [];
  // `trainable_token_indices` either maps module names to token ids, or is a plain list of ids for the embedding.
  const { lm_head: head = [], ...byEmbedding } = Array.isArray(given) ? { embedding: given } : given;
  const [ids = [], ...others] = Object.values(byEmbedding);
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
      ensuresWeightTying: data.ensure_weight_tying ?? false,
    },
    tokenIds: { embedding: ids, head },
  };
}

const layerOf = ({ name }: WeightMapping) => name.split('/')[0]!;

/** Builds adapter_config.json. If training started from an existing adapter, its rank, alpha and scaling are kept. */
export function adapterConfigOf(
  { source, weights, config, isBackbone }: Omit<PretrainedInfo, 'adapterConfig'>,
  lora: LoraTargets,
): Json {
  const initial = source?.adapter?.lora;
  const { rank, alpha, isRankStabilized } = lora.stated;
  const { modules, parameters } = lora.adapted;
  const rename = exportedName(isBackbone, weights[0]!.name);
  const saved = new Set(weights.filter(({ role }) => role !== 'backbone' && role !== 'adapter').map(layerOf));
  const tokenRows = weights.filter(({ tokenIds }) => tokenIds !== undefined);
  return {
    peft_type: 'LORA',
    task_type: taskTypeOf(config, saved),
    base_model_name_or_path: source?.name ?? null,
    revision: source?.commit ?? null,
    r: rank,
    lora_alpha: alpha,
    lora_dropout: lora.options.dropout,
    ...(isRankStabilized && { use_rslora: true }),
    ...(initial && patternsOf(initial, [...modules, ...parameters], rename)),
    target_modules: modules.map(rename),
    ...(initial && limitsOf(initial, modules)),
    ...(parameters.length > 0 && { target_parameters: parameters.map(rename) }),
    modules_to_save: saved.size > 0 ? Array.from(saved, rename) : null,
    ...(lora.tiesHead && { ensure_weight_tying: true }),
    ...(tokenRows.length > 0 && {
      trainable_token_indices: Object.fromEntries(tokenRows.map((each) => [rename(layerOf(each)), each.tokenIds])),
    }),
    fan_in_fan_out: config['model_type'] === 'gpt2',
  };
}

/** For `SEQ_CLS`, PEFT adds `score` and `classifier` to `modules_to_save`, which fits only a decoder's classifier. */
function taskTypeOf(config: Json, savedModules: ReadonlySet<string>): string | null {
  if (savedModules.has('score')) return 'SEQ_CLS';
  return isCausal(String(config['architectures'])) ? 'CAUSAL_LM' : null;
}

/**
 * Copies the settings `exclude_modules` and `layers_to_transform` from the adapter that training started from. With
 * these settings, a later job that has the same `lora.targetModules` adapts the same modules as this job. If a setting
 * could make PEFT skip one of the adapted `modules`, that setting is left out.
 */
function limitsOf(adapter: InitialAdapter, modules: readonly string[]) {
  const { excludeModules, layers } = adapter;
  const targetModules = modules.map((module) => module.replace(/^.*\./, ''));
  // An export uses the current module names, so test the limits against those names.
  const renamed = { ...adapter, textBackbone: undefined };
  const unlimited = { ...renamed, targetModules, excludeModules: [], layers: [], modulesToSave: [] };
  const keepsAll = (limit: Partial<InitialAdapter>) =>
    modules.every((module) => targetsModule({ ...unlimited, ...limit }, module));
  return {
    ...(excludeModules.length > 0 && keepsAll({ excludeModules }) && { exclude_modules: excludeModules }),
    ...(layers.length > 0 && keepsAll({ layers }) && { layers_to_transform: layers }),
  };
}

/** Builds `rank_pattern` and `alpha_pattern`. They list each module whose rank or alpha differs from the default. */
function patternsOf(adapter: InitialAdapter, modules: readonly string[], rename: (name: string) => string = String) {
  const patternOf = (setting: keyof LoraSize) => {
    const values = modules.map((module) => [rename(module), settingsIn(adapter, module)[setting]] as const);
    const others = values.filter(([, value]) => value !== adapter[setting]);
    return others.length > 0 ? Object.fromEntries(others) : undefined;
  };
  return { rank_pattern: patternOf('rank'), alpha_pattern: patternOf('alpha') };
}

/**
 * Builds the adapter_config.json for an export. Training may have started from an adapter that also covers modules that
 * Hayate does not train, such as a vision tower. In that case, those modules are added to the config.
 */
export function exportedAdapterConfig({ adapterConfig, source, carried = [] }: PretrainedInfo): Json {
  if (carried.length === 0) return adapterConfig!;
  const own = supported.partial().parse({ ...adapterConfig, base_model_name_or_path: undefined });
  const initial = source!.adapter!.lora;
  const keys = carried.map(({ name }) => parseAdapterKey(name));
  const adapted = keys.filter(({ part }) => part === 'A').map(({ parameter }) => moduleOfParameter(parameter));
  const saved = initial.modulesToSave.filter((module) => keys.some(({ parameter }) => isWithin(parameter, [module])));
  const patterns = patternsOf(initial, adapted, nameInEveryVersion);
  return {
    ...adapterConfig,
    rank_pattern: { ...own.rank_pattern, ...patterns.rank_pattern },
    alpha_pattern: { ...own.alpha_pattern, ...patterns.alpha_pattern },
    target_modules: [...names.parse(own.target_modules), ...adapted.map(nameInEveryVersion)],
    modules_to_save: [...(own.modules_to_save ?? []), ...saved],
  };
}
