import { z } from 'zod';
import { callProgram } from '../errors/program-error.ts';
import type { TrainingProgram } from './define.ts';

export const dtypes = ['float32', 'bfloat16', 'float16'] as const;
export type Dtype = (typeof dtypes)[number];

/**
 * Where the initial values of a weight come from: unchanged from the files of the `base` model, changed or provided by
 * the `adapter` that training starts from, or from neither, as for a `new` head. A resized embedding keeps its origin.
 */
export type Origin = 'base' | 'adapter' | 'new';

/** How a weight is stored in a PyTorch state dict. */
export interface WeightMapping {
  /** The name in Hayate's checkpoints. */
  name: string;
  /** Several keys are concatenated along the output axis, as for a fused query, key and value projection. */
  keys: readonly string[];
  /** Alternatives to `keys` that a file may use. A `*` stands for each index of the first axis, such as each expert. */
  otherKeys?: readonly (readonly string[])[];
  /** The names of the PyTorch parameters, which an adapter's file uses. Default: `keys`. */
  adapterKeys?: readonly string[];
  /** The keys of LoRA's matrices A and B in the adapter's file, if they are merged into this stack of experts. */
  updateKeys?: readonly string[];
  /** The size of the output axis for each key, if there are several. */
  units?: readonly number[];
  /**
   * PyTorch's shape is `[outputs, inputs, …window]` if `transposed`, and has a leading axis of 1 if `batched`. PEFT
   * stores the `[experts, rows, columns]` of an adapter as `[experts × rows, columns]` if `stackedRows`, and as
   * `[rows, columns × experts]` if `interleaved`. The experts of a `transposedStack` are `[experts, inputs, outputs]`.
   */
  layout: 'same' | 'transposed' | 'batched' | 'stackedRows' | 'interleaved' | 'transposedStack';
  /**
   * A `head` may be absent from the pretrained weights. A `newHead` predicts other labels than the pretrained head, and
   * an `adapter` is never among the pretrained weights. LoRA freezes the `backbone`, and fully trains `saved` modules.
   */
  role: 'backbone' | 'saved' | 'head' | 'newHead' | 'adapter';
  /** Read it with {@link originOf}. */
  origin?: Origin;
  /** For an adapter, the key of the weight that it updates, or the `name` of a stack of experts or a router. */
  adapts?: string;
  /** For a low-rank matrix, its alpha / rank if that differs from the adapter's default. */
  scale?: number;
  /** For the adapter of trainable tokens, the rows that it replaces in the adapted weight. */
  tokenIds?: readonly number[];
  /** Set if the initial adapter's update is merged into this weight while it is loaded. */
  isMerged?: boolean;
  /** Set if the initial adapter was trained while this weight was quantized to NF4. */
  wasQuantized?: boolean;
  /** For an output head that LoRA has untied: the key of the embedding, from which the head is loaded. */
  tiedTo?: string;
  /** For a tied weight, its second key. For example, a tied embedding also has the key of the output head. */
  tiedKey?: string;
  /** Set for the weights of a frozen second copy of the model, which are loaded but not exported. */
  isReference?: boolean;
  /** The shape of a frozen weight that is held in NF4: `[inputs, outputs]`, or the shape of a stack of experts. */
  quantized?: readonly number[];
}

/** Infers a missing `origin` from the role. Hayate 0.5 saved none, and config.json alone gives none. */
export function originOf({ origin, role, isMerged }: WeightMapping): Origin {
  if (origin !== undefined) return origin;
  if (isMerged) return 'adapter';
  return role === 'backbone' || role === 'saved' ? 'base' : 'new';
}

/** Where the files of a model or an adapter are. */
export interface ModelLocation {
  /** `owner/name` on the Hub, the absolute path of a folder, or an `s3://` URL. */
  name: string;
  /** Set only for a model or an adapter on the Hub. */
  commit?: string | undefined;
  /** The name of the job that exported the folder, if the user wrote `job:NAME`. */
  job?: string | undefined;
}

/** The settings of an adapter that training starts from, with the meaning that they have in PEFT. */
export interface InitialAdapter {
  rank: number;
  alpha: number;
  dropout: number;
  /** Rank-stabilized LoRA (Kalajdzievski, 2023) scales by alpha / √rank. */
  isRankStabilized: boolean;
  /** Overrides of rank and alpha. A key is a regular expression for the end of a name, and the first match applies. */
  rankPattern: Readonly<Record<string, number>>;
  alphaPattern: Readonly<Record<string, number>>;
  /** A string other than `all-linear` is a regular expression for the whole name of a module. */
  targetModules: string | string[] | undefined;
  excludeModules: string | string[];
  /** The indices of the layers to adapt, if `targetModules` is a list. Empty means all layers. */
  layers: number[];
  /** The stacks of experts and the routers to adapt. Unlike in the `lora` option, `targetModules` selects no stacks. */
  targetParameters: string[];
  modulesToSave: string[];
  /** Whether a tied output head shares what the adapter trains of the embedding. */
  ensuresWeightTying: boolean;
}

/** The tokens whose rows are trained in each table. */
export type TrainableTokens = Record<'embedding' | 'head', readonly number[]>;

export interface AdapterSource extends ModelLocation {
  lora: InitialAdapter;
  /** See {@link Lineage.baseFiles}. */
  baseFiles?: Lineage['baseFiles'];
  tokenIds: TrainableTokens;
}

/** The weights that training starts from: a whole model, and perhaps a LoRA adapter for it. */
export interface PretrainedSource extends ModelLocation {
  adapter?: AdapterSource | undefined;
}

/** What an export records for the next stage, under {@link lineageKey} of its config. transformers ignores it. */
export interface Lineage {
  /** The model on the Hub that the first stage started from. */
  base?: ModelLocation | undefined;
  /** The {@link StoredDtypes} of the first stage's model, if the export has another dtype. */
  dtype?: Dtype | undefined;
  otherDtypes?: StoredDtypes['others'] | undefined;
  /** Set in an adapter that was trained with QLoRA. */
  quantization?: 'nf4' | undefined;
  /** For an adapter whose base model is a folder, the digests of the base weights, because a folder can change. */
  baseFiles?: readonly { name: string; sha256: string }[] | undefined;
}

export const lineageKey = '_hayate';

const lineageSchema = z.object({
  base: z.object({ name: z.string(), commit: z.string().optional() }).optional().catch(undefined),
  dtype: z.enum(dtypes).optional().catch(undefined),
  otherDtypes: z.record(z.string(), z.enum(dtypes)).optional().catch(undefined),
  quantization: z.literal('nf4').optional().catch(undefined),
  baseFiles: z
    .array(z.object({ name: z.string(), sha256: z.string() }))
    .optional()
    .catch(undefined),
});

export const lineageOf = (config: Readonly<Record<string, unknown>>): Lineage =>
  lineageSchema.safeParse(config[lineageKey]).data ?? {};

/** The dtypes of the weights in a model's files. */
export interface StoredDtypes {
  /** The dtype of most values. */
  usual: Dtype;
  /** The exceptions to `usual`, by the name of the tensor. For example, Qwen3.5 keeps `A_log` in float32. */
  others: Readonly<Record<string, Dtype>>;
}

/** Whether the default export is a LoRA adapter. It is merged instead if a frozen weight was initialized randomly. */
export function exportsAdapter({ adapterConfig, weights }: PretrainedInfo): boolean {
  return adapterConfig !== undefined && weights.every((each) => each.role !== 'backbone' || originOf(each) !== 'new');
}

/** The model on the Hub that this one is derived from, perhaps through earlier jobs. */
export function hubBaseOf({ source, config }: PretrainedInfo): ModelLocation | undefined {
  return source?.commit === undefined ? lineageOf(config).base : { name: source.name, commit: source.commit };
}

/** What is needed to load and export a Hugging Face model. Checkpoints store it, so an export needs no Hub. */
export interface PretrainedInfo {
  /** Undefined for random weights. */
  source: PretrainedSource | undefined;
  /** The size of the source's weight files, if it is known. */
  weightsBytes?: number | undefined;
  /** Set if added tokens or an adapter may make `vocab_size` differ from the row count of the stored embeddings. */
  growsEmbeddings?: boolean;
  config: Readonly<Record<string, unknown>>;
  /** PEFT's adapter_config.json. */
  adapterConfig: Readonly<Record<string, unknown>> | undefined;
  weights: readonly WeightMapping[];
  /** The modules that the initial adapter's config selects. The adapter's file must have tensors for each of them. */
  adapterModules?: { adapted: readonly string[]; saved: readonly string[] } | undefined;
  /** See `Architecture.unusedModules`. */
  unusedModules?: readonly string[] | undefined;
  /** Undefined if the files were not listed. */
  dtypes?: StoredDtypes | undefined;
  /** The files with the tensors that an export copies, such as a vision tower. Undefined if they were not listed. */
  copiedFrom?: readonly string[] | undefined;
  /**
   * The adapter's tensors for modules that are not trained, such as a vision tower, by their keys in the adapter's
   * file. The training state holds them as extra frozen weights, so that an export does not need that file.
   */
  carried?: readonly { name: string; shape: readonly number[] }[] | undefined;
  /** Tokenizer and preprocessor files by name, gzipped and in base64. */
  files: Readonly<Record<string, string>>;
}

/** The program's `initialWeights`, or else the Hugging Face model. Throws ProgramError if `initialWeights` throws. */
export function initialWeightsSource<P>(
  { initialWeights: source }: TrainingProgram<P>,
  parameters: P,
  { pretrained }: { pretrained?: PretrainedInfo | undefined },
): string | undefined {
  const given = callProgram('initialWeights', () => (typeof source === 'function' ? source(parameters) : source));
  return given ?? pretrained?.source?.name;
}

/** Describes a model whose weights are random or come from `initialWeights`, and not from its source. */
export function withNewWeights(info: PretrainedInfo): PretrainedInfo {
  return { ...info, carried: undefined, weights: info.weights.map((mapping) => ({ ...mapping, origin: 'new' })) };
}

/** The pretrained model of each layer. The key is the layer, because a program may reuse layers in its own model. */
export const pretrainedLayers = new WeakMap<object, PretrainedInfo>();

/** The shapes of the quantized matrices, by name. */
export function quantizedShapes(info: PretrainedInfo | undefined): Map<string, readonly number[]> {
  return new Map(info?.weights.flatMap(({ name, quantized }) => (quantized ? [[name, quantized]] : [])));
}

/** The files that an export passes on unchanged. */
export const copiedFiles = [
  'tokenizer.json',
  'tokenizer.model',
  'vocab.json',
  'vocab.txt',
  'merges.txt',
  'added_tokens.json',
  'tokenizer_config.json',
  'special_tokens_map.json',
  'chat_template.jinja',
  'generation_config.json',
  'preprocessor_config.json',
  'video_preprocessor_config.json',
  'processor_config.json',
  'chat_template.json',
];
