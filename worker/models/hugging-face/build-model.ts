import { z } from 'zod';
import type { LayersModel, Tf } from '../../engine/tf.ts';
import { optionProblems } from '../../program/options.ts';
import { lineageOf, type PretrainedInfo, pretrainedLayers, type WeightMapping } from '../../program/pretrained.ts';
import { listNames } from '../files/initial-weights.ts';
import { probability, size } from './architectures/architecture.ts';
import { isWithin, type LoraConfig, LoraTargets, loraConfig } from './architectures/lora-targets.ts';
import { Modules } from './architectures/modules.ts';
import { isCausal, type Json, modelError, type ParsedConfig, parseConfig } from './config.ts';
import { textBackbone } from './multimodal.ts';
import { inLayoutOf, isOfExperts } from './state-dict.ts';

export interface BuildOptions {
  /** Tokens per sample. Required for text models. */
  sequenceLength?: number;
  /**
   * Gives a causal language model the second input `position_ids`, which restart at 0 with each document of a sample.
   * A token then attends only to its own document. Default: false.
   */
  packed?: boolean;
  /** With `packed`, the most documents in a sample, as for `multiHeadAttention`. Default: no limit. */
  maxDocuments?: number | undefined;
  /**
   * Class names by label. Builds a classifier, whose head is newly initialized unless it already has these labels.
   * Default: the head of config.json.
   */
  labels?: readonly string[];
  /**
   * Freezes the model, except for a classification head, and adds LoRA adapters. If the model is an adapter, this
   * continues it, and omitted settings are the adapter's. Default: none, so that such an adapter is merged.
   */
  lora?: LoraConfig | undefined;
  /**
   * Keeps the frozen linear layers, except the output head, in 4-bit NormalFloat, as for QLoRA. Needs the XLA engine.
   * Default: none, or that of the adapter that is continued.
   */
  quantization?: 'nf4' | undefined;
  /** Dropout rate of the attention weights. Fused attention needs 0. Default: that of config.json. */
  attentionDropout?: number;
  /**
   * The factor of the load-balancing loss of a mixture of experts. Default: 0, or `router_aux_loss_coef` if config.json
   * has `output_router_logits`.
   */
  routerAuxLossCoef?: number | undefined;
}

const buildOptions = z.strictObject({
  sequenceLength: size.optional(),
  packed: z.boolean().default(false),
  maxDocuments: size.optional(),
  labels: z.array(z.string()).min(1).optional(),
  lora: loraConfig.optional(),
  quantization: z.literal('nf4').optional(),
  attentionDropout: probability.optional(),
  routerAuxLossCoef: z.number().min(0).optional(),
});

export interface ModelBuilder {
  /** Returns a model that outputs logits. Throws ProgramError if an option does not fit the architecture. */
  build: (tf: Tf, options?: BuildOptions) => LayersModel;
}

/**
 * Like `fromPretrained`, but with random weights: `AutoModel.from_config` of transformers for PyTorch.
 * @param config the content of a config.json; omitted settings have the defaults of transformers
 * @throws ProgramError if the architecture or a setting is not supported
 * @example
 * const llama7b = fromConfig({ model_type: 'llama' });
 * const model: TrainingProgram['model'] = (tf) => llama7b.build(tf, { sequenceLength: 2048, lora: { rank: 16 } });
 */
export function fromConfig(config: Json): ModelBuilder {
  const parsed = parseConfig('fromConfig', config);
  return { build: (tf, options) => buildModel(tf, parsed, { source: undefined, files: {} }, options) };
}

/** Where a model's weights and files come from. */
export interface Origin extends Pick<PretrainedInfo, 'source' | 'weightsBytes' | 'growsEmbeddings' | 'files'> {
  /** The added tokens, and those that the adapter has trained. */
  trainableTokens?: readonly number[];
  /** Whether the weights have a key, if that is known. An export then has the same layout of experts. */
  hasKey?: ((key: string) => boolean) | undefined;
}

/** Builds the layers without reading weights, which rank 0 later loads into its state buffer. */
export function buildModel(
  tf: Tf,
  config: ParsedConfig,
  { trainableTokens = [], hasKey, ...origin }: Origin,
  given: BuildOptions = {},
): LayersModel {
  const { name, architecture, multimodal, settings } = config;
  const { data: options } = buildOptions.safeParse(given);
  if (options === undefined) throw modelError(name, ...optionProblems(buildOptions, given, 'options'));
  const { className, labels } = selectHead(config, options.labels);
  const adapter = origin.source?.adapter?.lora;
  const continued = adapter && { ...adapter, dropout: options.lora?.dropout ?? adapter.dropout };
  const lora = options.lora && new LoraTargets(continued ?? options.lora, architecture.loraTargets);
  const mergedLora =
    lora === undefined && adapter !== undefined
      ? new LoraTargets({ ...adapter, dropout: 0 }, architecture.loraTargets)
      : undefined;
  const { attentionDropout, routerAuxLossCoef, maxDocuments, sequenceLength: length } = options;
  const sequenceLength = (maxLength: number) => {
    if (length !== undefined && length <= maxLength) return length;
    throw modelError(name, `sequenceLength must be from 1 to ${maxLength}, not ${length}`);
  };
  if (options.packed && !isCausal(className)) throw modelError(name, `${className} cannot be packed; remove packed`);
  const positions = options.packed
    ? tf.input({ name: 'position_ids', shape: [length ?? 1], dtype: 'int32' })
    : undefined;
  const nn = new Modules(tf, {
    initializerRange: settings.initializer_range,
    lora,
    mergedLora,
    trainableTokens,
    attentionDropout,
    routerAuxLossCoef,
    positions,
    maxDocuments,
  });
  const task = { sequenceLength, numLabels: labels?.length, backbone: multimodal ? textBackbone : 'model' };
  const { inputs, outputs } = architecture.build(nn, settings, task);
  const model = tf.model({ inputs: [inputs, positions ?? []].flat(), outputs });
  const problems: string[] = [];
  if (mergedLora !== undefined) problems.push(...mergedLora.contradictions({}));
  else if (adapter === undefined) problems.push(...(lora?.problems() ?? []));
  else problems.push(...lora!.contradictions(options.lora!), ...lostSavedModules(nn.weights, adapter.modulesToSave));
  if (adapter !== undefined && lora !== undefined && nn.weights.every(({ role }) => role === 'backbone'))
    problems.push('the adapter targets no module that LoRA can continue; remove lora to merge it');
  if (routerAuxLossCoef && !model.layers.some((layer) => layer.getClassName() === 'RoutedExperts'))
    problems.push('the model has no experts; remove routerAuxLossCoef');
  if (problems.length > 0) throw modelError(name, ...problems);

  const { savedKey = (key: string) => key } = multimodal ?? architecture;
  const classifier = nn.weights.findLast(({ role }) => role === 'head');
  const isRelabeled = labels !== undefined && !keepsLabels(config, labels);
  const isQloraAdapter = adapter !== undefined && lineageOf(config.json).quantization !== undefined;
  const isQuantized = options.quantization !== undefined || (isQloraAdapter && lora !== undefined);
  const matrices = quantizableShapes(nn.weights, model);
  const mappings = nn.weights.map((each): WeightMapping => {
    // An adapter of experts or of a router refers to the weight by its name, which is no key of a file.
    if (each.adapts !== undefined) return each.adapts.includes('/') ? each : { ...each, adapts: savedKey(each.adapts) };
    const isNew = isRelabeled && classifier !== undefined && moduleOf(each) === moduleOf(classifier);
    return {
      ...each,
      keys: each.keys.map(savedKey),
      ...(each.otherKeys && {
        otherKeys: [...each.otherKeys.map((keys) => keys.map(savedKey)), each.keys, ...each.otherKeys],
      }),
      ...(each.role === 'saved' && { adapterKeys: each.keys }),
      ...(each.tiedTo !== undefined && { tiedTo: savedKey(each.tiedTo) }),
      ...(isNew && { role: 'newHead' }),
      ...(isQuantized && matrices.has(each.name) && { quantized: matrices.get(each.name)! }),
      ...(mergedLora && { isMerged: true, wasQuantized: isQloraAdapter && matrices.has(each.name) }),
    };
  });
  const weights = hasKey ? mappings.map((mapping) => inLayoutOf(mapping, hasKey)) : mappings;
  const unusedModules = architecture.unusedModules?.(settings).map((module) => `${task.backbone}.${module}`);
  const described = { ...origin, weights, unusedModules, config: exportedConfig(config.json, className, labels) };
  const initial = adapter && (lora ?? mergedLora);
  const adapterModules = initial && modulesOf(initial);
  const info = { ...described, adapterModules, adapterConfig: lora && adapterConfig(described, className, lora) };
  for (const layer of model.layers) pretrainedLayers.set(layer, info);
  return model;
}

function modulesOf(targets: LoraTargets): PretrainedInfo['adapterModules'] {
  const { modules, parameters } = targets.adapted;
  const routers = parameters.flatMap((parameter) => /^(.*)\.weight$/.exec(parameter)?.[1] ?? []);
  return { adapted: [...modules, ...routers], saved: targets.modulesThatAre('saved') };
}

/** PEFT can save any module in full. A continued adapter would be exported without those that only PEFT can save. */
function lostSavedModules(mappings: readonly WeightMapping[], modulesToSave: readonly string[]): string[] {
  const frozenKeys = mappings.flatMap(({ role, keys }) => (role === 'backbone' ? keys : []));
  const lost = frozenKeys.filter((key) => isWithin(key, modulesToSave));
  if (lost.length === 0) return [];
  const advice = 'remove lora to merge it and train all weights';
  return [`the adapter has saved ${listNames(lost)} in full, which LoRA cannot continue; ${advice}`];
}

/** The shapes of the weights that bitsandbytes quantizes in transformers, and of the experts, by name. */
function quantizableShapes(mappings: readonly WeightMapping[], model: LayersModel): Map<string, number[]> {
  const shapes = new Map(model.weights.map(({ originalName, shape }) => [originalName, shape as number[]]));
  const quantizable = mappings.filter((mapping) => {
    const { name, role } = mapping;
    const isLinear = name.endsWith('kernel') && shapes.get(name)?.length === 2;
    return (isLinear || isOfExperts(mapping)) && role === 'backbone' && !name.startsWith('lm_head/');
  });
  return new Map(quantizable.map(({ name }) => [name, shapes.get(name)!]));
}

const moduleOf = ({ name }: WeightMapping) => name.split('/')[0]!;

/** The class names of a pretrained head by label. Undefined if it has only placeholders, which name nothing. */
export function pretrainedLabels({ id2label }: Json): string[] | undefined {
  const labels = Object.values(id2label ?? {}).map(String);
  return labels.every((label) => /^LABEL_\d+$/.test(label)) ? undefined : labels;
}

function keepsLabels({ settings }: ParsedConfig, labels: readonly string[]): boolean {
  return JSON.stringify(pretrainedLabels(settings) ?? labels) === JSON.stringify(labels);
}

function selectHead({ name, architecture, multimodal, settings }: ParsedConfig, labels: readonly string[] | undefined) {
  const { languageModel, classifier } = multimodal ? { languageModel: multimodal.className } : architecture.classes;
  if (labels !== undefined) {
    if (classifier === undefined) throw modelError(name, `${languageModel} is not a classifier; remove labels`);
    return { className: classifier, labels };
  }
  const [className = languageModel ?? (classifier as string)] = settings.architectures;
  if (className === languageModel) return { className, labels };
  if (className === classifier)
    return { className, labels: Object.values(settings.id2label ?? ['LABEL_0', 'LABEL_1']) };
  const advice = classifier === undefined ? `use a ${languageModel}` : `set labels to load it as ${classifier}`;
  throw modelError(name, `the architecture ${className} is not supported; ${advice}`);
}

function exportedConfig(json: Json, className: string, labels?: readonly string[]): Json {
  const classes = labels && {
    id2label: Object.fromEntries(labels.entries()),
    label2id: Object.fromEntries(labels.map((label, id) => [label, id])),
  };
  return {
    ...json,
    ...classes,
    architectures: [className],
    dtype: json['dtype'] ?? json['torch_dtype'],
    torch_dtype: undefined,
    // It names Python files, which an export does not have.
    auto_map: undefined,
  };
}

function adapterConfig(
  { source, weights, config }: Omit<PretrainedInfo, 'adapterConfig'>,
  className: string,
  lora: LoraTargets,
): Json {
  const { options } = lora;
  const { modules, parameters } = lora.adapted;
  const sizes = [...modules, ...parameters].map((name) => ({ name, ...lora.sizeOf(name) }));
  const patternOf = (setting: 'rank' | 'alpha') => {
    const others = sizes.filter((size) => size[setting] !== options[setting]);
    return others.length > 0 ? Object.fromEntries(others.map((size) => [size.name, size[setting]])) : undefined;
  };
  const saved = new Set(weights.filter(({ role }) => role !== 'backbone' && role !== 'adapter').map(moduleOf));
  const tokenRows = weights.filter(({ tokenIds }) => tokenIds !== undefined);
  return {
    peft_type: 'LORA',
    task_type: isCausal(className) ? 'CAUSAL_LM' : null,
    base_model_name_or_path: source?.name ?? null,
    revision: source?.commit ?? null,
    r: options.rank,
    lora_alpha: options.alpha,
    lora_dropout: options.dropout,
    rank_pattern: patternOf('rank'),
    alpha_pattern: patternOf('alpha'),
    target_modules: modules,
    ...(parameters.length > 0 && { target_parameters: parameters }),
    modules_to_save: saved.size > 0 ? [...saved] : null,
    ...(tokenRows.length > 0 && {
      trainable_token_indices: Object.fromEntries(tokenRows.map((each) => [moduleOf(each), each.tokenIds])),
    }),
    fan_in_fan_out: config['model_type'] === 'gpt2',
  };
}
