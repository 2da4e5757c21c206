import type { LoraConfig } from '../../worker/models/hugging-face/architectures/lora-targets.ts';
import { Choice } from '../comparison/choice.ts';

/** The names of an architecture's modules, where they differ from Llama's. */
interface Modules {
  /** The queries, keys and values. The first is in every attention. */
  attention?: string[];
  /** The attention's output projection. */
  output?: string;
  /** Linear modules other than `attention`. */
  others?: string[];
  embedding?: string;
  norms?: string[];
  hasExperts?: true;
  /** The parameters of the experts. */
  stacks?: string[];
  isMultimodal?: true;
}

const withExperts = { hasExperts: true, others: ['o_proj'] } satisfies Modules;

const graniteHybrid = ['o_proj', 'in_proj', 'out_proj', 'input_linear', 'output_linear'];
const nemotron = {
  hasExperts: true,
  stacks: ['experts.up_proj', 'experts.down_proj'],
  others: ['o_proj', 'in_proj', 'up_proj', 'down_proj'],
  embedding: 'embeddings',
  norms: ['norm_f', 'norm'],
} satisfies Modules;

/** By their names in `tiny_models` of worker/models/hugging-face/testing/reference.py. */
export const architectures = {
  gpt2: {
    attention: ['c_attn'],
    output: 'c_proj',
    others: ['c_fc', 'c_proj'],
    embedding: 'wte',
    norms: ['ln_f', 'ln_1'],
  },
  llama: {},
  llama3: {},
  mistral: {},
  ministral3: {},
  qwen2: {},
  qwen3: {},
  qwen3_5_text: { others: ['in_proj_qkv', 'out_proj', 'up_proj', 'down_proj'] },
  gemma3: {},
  gemma4_text: {},
  phi3: { attention: ['qkv_proj'], others: ['o_proj', 'gate_up_proj', 'down_proj'] },
  granitemoe: withExperts,
  granitemoehybrid: { hasExperts: true, others: graniteHybrid },
  'granitemoehybrid-dense': { others: graniteHybrid },
  nemotron_h: nemotron,
  'nemotron_h-latent': nemotron,
  qwen3_moe: withExperts,
  qwen3_5_moe_text: withExperts,
  glm4_moe: withExperts,
  gemma4_moe: withExperts,
  granite: {},
  glm4: { others: ['o_proj', 'gate_up_proj', 'down_proj'] },
  qwen3_next: { hasExperts: true, others: ['o_proj', 'in_proj_qkvz', 'in_proj_ba', 'out_proj'] },
  glm4_moe_lite: { ...withExperts, attention: ['kv_b_proj', 'kv_a_proj_with_mqa', 'q_a_proj', 'q_b_proj'] },
  gemma4_unified: { isMultimodal: true, others: ['o_proj', 'up_proj', 'patch_dense', 'embedding_projection'] },
  muse_glimmer: { isMultimodal: true },
  gpt_oss: withExperts,
  'gemma3-vision': { isMultimodal: true },
  gemma4: { isMultimodal: true },
  mistral3: { isMultimodal: true },
  qwen3_5: { isMultimodal: true, others: ['in_proj_qkv', 'out_proj', 'up_proj', 'qkv', 'proj'] },
  qwen3_5_moe: { ...withExperts, isMultimodal: true, others: ['o_proj', 'qkv'] },
} satisfies Record<string, Modules>;

type Architecture = keyof typeof architectures;

export function modulesOf(architecture: Architecture) {
  const llama = {
    attention: ['q_proj', 'k_proj', 'v_proj'],
    output: 'o_proj',
    others: ['o_proj', 'gate_proj', 'up_proj', 'down_proj'],
    stacks: ['experts.gate_up_proj', 'experts.down_proj'],
    embedding: 'embed_tokens',
    norms: ['norm', 'input_layernorm', 'post_attention_layernorm'],
  };
  return { ...llama, ...(architectures[architecture] as Modules) };
}

export type Dtype = 'float32' | 'bfloat16' | 'float16';

/** A whole model, as `save_pretrained` writes it. */
interface Base {
  architecture: Architecture;
  /** Ignored where it would change the size of a head. */
  hiddenSize: number;
  /** All but `untied` are tied in config.json. A copy is in the files beside the embedding. */
  head: 'untied' | 'tied' | 'equalCopy' | 'differingCopy' | 'storedAlone';
  dtype: Dtype;
  /** What config.json claims. */
  configDtype: Dtype | null;
  isSharded: boolean;
  /** Rows of the tables for which the tokenizer has no token. */
  spareRows: number;
  /** Whether the files have the tensors of transformers 4, such as one for each expert. */
  hasOriginalFormat: boolean;
  /** TRL trains two steps, and writes one file in the original format, with all tables. */
  writer: 'transformers' | 'trl';
  /** The format of quantized_files.py that the files are rewritten in. */
  quantization?: string;
}

/** The arguments of PEFT's `LoraConfig`. */
interface PeftSettings {
  r: number;
  lora_alpha: number;
  /** A string other than `all-linear` is a regular expression. */
  target_modules: string | string[];
  target_parameters?: string[];
  modules_to_save?: string[];
  trainable_token_indices?: number[];
  ensure_weight_tying?: boolean;
  rank_pattern?: Record<string, number>;
  alpha_pattern?: Record<string, number>;
  use_rslora?: boolean;
  layers_to_transform?: number[];
  exclude_modules?: string[];
  use_dora?: boolean;
}

/** A LoRA adapter for the base, as PEFT writes it. */
interface Adapter {
  settings: PeftSettings;
  /** `trlWithChatTemplate` clones a template with two new tokens, and resizes the tables by itself. */
  writer: 'peft' | 'trl' | 'trlWithChatTemplate';
  /** Whether the tokenizer gets two new tokens, and how the tables are then resized. */
  newTokens: 'none' | 'inSpareRows' | 'resized' | 'resizedToMultiple';
  /** Whether the base's tables are changed, and saved with `save_embedding_layers`. */
  savesTables: boolean;
  /** Otherwise the base is loaded in the type of its files, which saved modules then have too. */
  isFloat32: boolean;
  /** Training on text alone leaves the matrices B of a vision tower at 0. */
  changesVision: boolean;
  /** Whether the adapter is saved into a folder that has the whole base. */
  sharesFolder: boolean;
}

/** A job of Hayate. */
export interface Stage {
  /** `repeat` continues the adapter by stating its settings, and `none` trains all weights. */
  lora: 'none' | 'continue' | 'repeat' | LoraConfig;
  addedTokens: string[];
}

export interface RoundTripCase {
  /** Of the weights. */
  seed: number;
  base: Base;
  adapter?: Adapter;
  stages: [Stage, Stage];
}

/** The size of the base's tokenizer in inputs.py. */
const baseTokens = 31;

/** @param redraws how many earlier draws of this case the peers could not write or read themselves */
export function randomCase(seed: number, index: number, redraws = 0): RoundTripCase {
  const choice = new Choice(seed, index, redraws);
  const base = randomQuantization(choice, randomBase(choice));
  const adapter = choice.chance(0.75) ? randomAdapter(choice, base) : undefined;
  const first = randomStage(choice, base, adapter !== undefined, '<c>');
  const second = randomStage(choice, base, first.lora !== 'none', '<d>');
  const testCase: RoundTripCase = {
    seed: 1000 * seed + index,
    base,
    ...(adapter && { adapter }),
    stages: [first, second],
  };
  // Most users know that they cannot add tokens to these.
  if ((hasOneTable(testCase) || hasLayerInputs(base)) && choice.chance(0.7))
    for (const stage of testCase.stages) stage.addedTokens = [];
  return testCase;
}

/** Whether the model has a table of inputs for each layer, like the small variants of Gemma 4. */
export const hasLayerInputs = ({ architecture }: Base) => ['gemma4', 'gemma4_text'].includes(architecture);

/** Whether a job has LoRA matrices or single trained rows for the embedding, from the input's adapter or its own. */
export function adaptsEmbedding({ base, adapter, stages }: RoundTripCase, stage: Stage | undefined): boolean {
  const { embedding } = modulesOf(base.architecture);
  const { target_modules: targets = [], trainable_token_indices: tokens } = adapter?.settings ?? {};
  const isInInput = targets.includes(embedding) || tokens !== undefined || adapter?.writer === 'trlWithChatTemplate';
  if (stage === undefined || stage.lora === 'none') return isInInput;
  const ownTargets = stages.flatMap(({ lora }) => (typeof lora === 'object' ? [lora.targetModules].flat() : []));
  return isInInput || ownTargets.includes(embedding) || stage.addedTokens.length > 0;
}

/** Whether an adapter of the case trains all rows of the embedding or of the head, but not of both. */
export function hasOneTable({ base, adapter, stages: [{ lora }] }: RoundTripCase): boolean {
  const names =
    typeof lora === 'object'
      ? [lora.targetModules, lora.modulesToSave].flat()
      : [adapter?.settings.target_modules, adapter?.settings.modules_to_save].flat();
  // TRL saves the head if it adds tokens.
  const hasHead = names.includes('lm_head') || adapter?.writer === 'trlWithChatTemplate';
  return hasHead !== names.includes(modulesOf(base.architecture).embedding);
}

const isNemotron = (architecture: Architecture) => architecture.startsWith('nemotron_h');

function randomBase(choice: Choice): Base {
  const dtype = choice.weighted({ float32: 3, bfloat16: 5, float16: 2 });
  const architecture = choice.of(Object.keys(architectures) as Architecture[]);
  // Published models of GPT-2 are tied.
  const untied = architecture === 'gpt2' ? 1 : 9;
  const hiddenSize = choice.of([8, 10, 14]);
  const head = choice.weighted({ untied, tied: 7, equalCopy: 1.5, differingCopy: 1.5, storedAlone: 1 });
  return {
    architecture,
    hiddenSize,
    // transformers cannot tie the head of Nemotron-H.
    head: isNemotron(architecture) ? 'untied' : head,
    dtype,
    configDtype: choice.chance(0.2) ? choice.of(['float32', 'bfloat16', 'float16', null] as const) : dtype,
    isSharded: choice.chance(0.3),
    spareRows: choice.of([0, 9]),
    hasOriginalFormat: choice.chance(0.6),
    writer: choice.chance(0.05) ? 'trl' : 'transformers',
  };
}

const fp8Formats = ['fp8-block', 'fp8-tensor', 'compressed-block', 'compressed-channel', 'compressed-tensor'];

/** Published quantized models have their other weights in bfloat16. The blocks of MXFP4 have 32 inputs. */
function randomQuantization(choice: Choice, base: Base): Base {
  const isGptOss = base.architecture === 'gpt_oss';
  if (base.dtype !== 'bfloat16' || base.architecture === 'gpt2' || !choice.chance(isGptOss ? 0.8 : 0.3)) return base;
  return isGptOss
    ? { ...base, quantization: 'mxfp4', hiddenSize: 32 }
    : { ...base, quantization: choice.of(fp8Formats) };
}

/** Has at least the first name. */
const someOf = (choice: Choice, names: string[]) => names.filter((_, at) => at === 0 || choice.chance(0.5));

function randomAdapter(choice: Choice, base: Base): Adapter {
  // For a template's tokens, TRL saves the head and trains rows of the embedding. PEFT cannot do so if they are tied.
  const writer = choice.weighted({ peft: 8, trl: 1, trlWithChatTemplate: base.head === 'untied' ? 2 : 0 });
  const addsTokens = writer !== 'trlWithChatTemplate' && choice.chance(0.4);
  const resizing = choice.weighted({ inSpareRows: base.spareRows > 0 ? 2 : 0, resized: 3, resizedToMultiple: 1 });
  const linear = randomLinearSettings(choice, base);
  const tokenIds = addsTokens ? [baseTokens, baseTokens + 1] : [baseTokens - 1, 3];
  const settings = writer === 'trlWithChatTemplate' ? linear : withTables(choice, base, linear, tokenIds);
  if (choice.chance(0.15))
    settings.modules_to_save = [...(settings.modules_to_save ?? []), choice.of(modulesOf(base.architecture).norms)];
  const newTokens = addsTokens ? resizing : 'none';
  // transformers does not resize the model for an adapter in its folder.
  const keepsRows = writer !== 'trlWithChatTemplate' && ['none', 'inSpareRows'].includes(newTokens);
  return {
    settings,
    writer,
    newTokens,
    savesTables: writer === 'peft' && choice.chance(0.15),
    isFloat32: writer !== 'peft' || choice.chance(0.5),
    changesVision: choice.chance(0.5),
    sharesFolder: keepsRows && choice.chance(0.1),
  };
}

function randomLinearSettings(choice: Choice, { architecture }: Base): PeftSettings {
  const { attention, output, others, hasExperts, stacks, isMultimodal } = modulesOf(architecture);
  const names = [...someOf(choice, attention), ...others.filter(() => choice.chance(0.5))];
  const pattern = `${isMultimodal ? '.*language_model' : ''}.*\\.(${names.join('|')})`;
  // PEFT refuses its own all-linear for Nemotron-H, because that includes out_proj.
  const allLinear = isNemotron(architecture) ? 0 : 2;
  // PEFT cannot adapt the clipped linear modules of Gemma 4's vision tower, which the plain names match.
  const targets = choice.weighted({ names: architecture === 'gemma4' ? 0 : 7, allLinear, pattern: 1 });
  const settings: PeftSettings = {
    r: choice.of([1, 2, 3, 5]),
    lora_alpha: choice.of([1, 3, 4]),
    target_modules: { names, allLinear: 'all-linear', pattern }[targets],
  };
  const secondLayer = `1\\.\\w+\\.(${[...attention, ...others].join('|')})`;
  const outsideAttention = [...others.filter((name) => name !== output), ...(hasExperts ? ['experts.down_proj'] : [])];
  // A pattern for only one projection of an attention is rare, since such an adapter cannot be continued.
  const patterned = () => choice.of(choice.chance(0.08) ? [attention[0]!, output] : [...outsideAttention, secondLayer]);
  if (choice.chance(0.2)) settings.rank_pattern = { [patterned()]: 4 };
  if (choice.chance(0.2)) settings.alpha_pattern = { [patterned()]: 5 };
  if (choice.chance(0.2)) settings.use_rslora = true;
  if (targets === 'names' && choice.chance(0.12)) settings.layers_to_transform = [1];
  if (choice.chance(0.1)) settings.exclude_modules = [choice.of(others)];
  if (hasExperts && targets === 'names' && choice.chance(0.6)) settings.target_parameters = someOf(choice, stacks);
  if (choice.chance(0.005)) settings.use_dora = true;
  return settings;
}

/** Adds one of PEFT's ways to train the embedding and the head, or none. */
function withTables(choice: Choice, base: Base, settings: PeftSettings, tokenIds: number[]): PeftSettings {
  const { embedding } = modulesOf(base.architecture);
  const tables = choice.of([[embedding, 'lm_head'], [embedding, 'lm_head'], [embedding], ['lm_head']]);
  const names = settings.target_modules;
  const tying = base.head === 'tied' && choice.chance(0.12) ? { ensure_weight_tying: true } : {};
  switch (choice.weighted({ frozen: 9, saved: 5, adapted: Array.isArray(names) ? 4 : 0, tokens: 3 })) {
    case 'frozen':
      return settings;
    case 'saved':
      return { ...settings, ...tying, modules_to_save: tables };
    case 'adapted':
      return { ...settings, ...tying, target_modules: [names, tables].flat() };
    case 'tokens': {
      const adaptsHead = Array.isArray(names) && choice.chance(0.2);
      const targets = adaptsHead && { target_modules: [...names, 'lm_head'] };
      return { ...settings, ...tying, ...targets, trainable_token_indices: tokenIds };
    }
  }
}

function randomStage(choice: Choice, base: Base, followsAdapter: boolean, token: string): Stage {
  const addedTokens = choice.chance(0.08) ? [token] : [];
  if (followsAdapter) return { lora: choice.weighted({ continue: 4, repeat: 3, none: 3 }), addedTokens };
  return { lora: choice.chance(0.65) ? randomLora(choice, base, addedTokens.length > 0) : 'none', addedTokens };
}

function randomLora(choice: Choice, { architecture }: Base, addsTokens: boolean): LoraConfig {
  const { attention, embedding, hasExperts, norms } = modulesOf(architecture);
  const both = [embedding, 'lm_head'];
  const tables = addsTokens ? both : choice.of([both, [embedding], ['lm_head']]);
  const names = [...someOf(choice, attention), ...(hasExperts ? ['down_proj'] : [])];
  const size = { rank: choice.of([1, 3]), alpha: choice.of([2, 3]) };
  const variants: LoraConfig[] = [
    {},
    { ...size, targetModules: 'all-linear' },
    { ...size, targetModules: names },
    { ...size, targetModules: [...names, ...tables] },
    { ...size, modulesToSave: tables },
    { ...size, modulesToSave: [choice.of(norms)] },
  ];
  return choice.of(variants);
}
