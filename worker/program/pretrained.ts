/** How a weight is stored in a PyTorch state dict. */
export interface WeightMapping {
  /** The name in Hayate's checkpoints. */
  name: string;
  /** Several keys are concatenated along the output axis, as for a fused query, key and value projection. */
  keys: readonly string[];
  /**
   * Other `keys` that a file may have instead. In these, `*` stands for each index of the first axis, as for experts.
   */
  otherKeys?: readonly (readonly string[])[];
  /**
   * The keys in an adapter's file, which are never renamed, of a module that is `saved` or of experts that are merged.
   */
  adapterKeys?: readonly string[];
  /** The size of that axis for each key, if there are several. */
  units?: readonly number[];
  /**
   * PyTorch's shape is `[outputs, inputs, …window]` if `transposed`, and has a leading axis of 1 if `batched`. PEFT
   * stores the `[experts, rows, columns]` of an adapter as `[experts × rows, columns]` if `stackedRows`, and as
   * `[rows, columns × experts]` if `interleaved`.
   */
  layout: 'same' | 'transposed' | 'batched' | 'stackedRows' | 'interleaved';
  /**
   * A `head` may be absent from the pretrained weights. A `newHead` predicts other labels than theirs, and an `adapter`
   * is never in them. A LoRA adapter's file has all but the `backbone`, including the modules that are `saved` in full.
   */
  role: 'backbone' | 'saved' | 'head' | 'newHead' | 'adapter';
  /** For an adapter, the key of the weight that it updates, or the `name` of a stack of experts or a router. */
  adapts?: string;
  /** For a low-rank matrix, its alpha / rank if that differs from the adapter's default. */
  scale?: number;
  /** For the adapter of trainable tokens, the rows of that weight which it replaces. */
  tokenIds?: readonly number[];
  /** Set if the weight starts with the update of the source's adapter added to it. */
  isMerged?: boolean;
  /** Set if that adapter was trained on this weight in NF4. */
  wasQuantized?: boolean;
  /** The key to load instead, for an output head that is tied in the pretrained model but not in this one. */
  tiedTo?: string;
  /** Set for the weights of a frozen second copy of the model, which are loaded but not exported. */
  isReference?: boolean;
  /**
   * Set for a frozen matrix that the state holds in NF4: its shape, `[inputs, outputs]`, or that of a stack of experts.
   */
  quantized?: readonly number[];
}

/** Where the files of a model or an adapter are. */
export interface ModelLocation {
  /** `owner/name` on the Hub, the absolute path of a folder, or an `s3://` URL. */
  name: string;
  /** Set for the Hub. */
  commit?: string | undefined;
  /** Set if the folder is the export of this job, and was named as `job:NAME`. */
  job?: string | undefined;
}

/** The settings of an adapter that training starts from, with the meaning that they have in PEFT. */
export interface InitialAdapter {
  rank: number;
  alpha: number;
  dropout: number;
  /** Rank-stabilized LoRA (Kalajdzievski, 2023) scales by alpha / √rank. */
  isRankStabilized: boolean;
  /** Other ranks and alphas, by a regular expression for the end of a name. The first that matches applies. */
  rankPattern: Readonly<Record<string, number>>;
  alphaPattern: Readonly<Record<string, number>>;
  /** A string other than `all-linear` is a regular expression for the whole name of a module. */
  targetModules: string | string[] | undefined;
  excludeModules: string | string[];
  /** Limits a list of `targetModules`, unless it is empty. */
  layers: number[];
  /** The stacks of experts and the routers. Unlike in `lora`, `targetModules` does not select stacks. */
  targetParameters: string[];
  modulesToSave: string[];
}

export interface AdapterSource extends ModelLocation {
  lora: InitialAdapter;
  /** See {@link Lineage.baseFiles}. */
  baseFiles?: Lineage['baseFiles'];
  /** The tokens whose rows it has trained. */
  tokenIds: readonly number[];
}

/** The weights that training starts from: a whole model, and perhaps a LoRA adapter for it. */
export interface PretrainedSource extends ModelLocation {
  adapter?: AdapterSource | undefined;
}

/** What an export records for the next stage, under {@link lineageKey} of its config. transformers ignores it. */
export interface Lineage {
  /** The model on the Hub that the first stage started from. */
  base?: ModelLocation | undefined;
  /** The dtype of the first stage's model. */
  dtype?: unknown;
  /** Set in an adapter that was trained with QLoRA. */
  quantization?: 'nf4' | undefined;
  /** Set in an adapter whose base model is a folder, which unlike a commit can change: its files of weights. */
  baseFiles?: readonly { name: string; sha256: string }[] | undefined;
}

export const lineageKey = '_hayate';

export const lineageOf = (config: Readonly<Record<string, unknown>>): Lineage => config[lineageKey] ?? {};

/**
 * Whether the default export is a LoRA adapter. It is merged instead if its base is the model of an earlier job, which
 * a later job of that name replaces.
 */
export function exportsAdapter({ adapterConfig, source }: PretrainedInfo): boolean {
  return adapterConfig !== undefined && source?.job === undefined;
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
  /** Set if `vocab_size` may exceed the rows of the source's embeddings, because tokens were added. */
  growsEmbeddings?: boolean;
  config: Readonly<Record<string, unknown>>;
  /** PEFT's adapter_config.json. */
  adapterConfig: Readonly<Record<string, unknown>> | undefined;
  weights: readonly WeightMapping[];
  /** The modules that the config of the source's adapter selects, and that its file must therefore have. */
  adapterModules?: { adapted: readonly string[]; saved: readonly string[] } | undefined;
  /** See `Architecture.unusedModules`. */
  unusedModules?: readonly string[] | undefined;
  /** Tokenizer and preprocessor files by name, gzipped and in base64. */
  files: Readonly<Record<string, string>>;
}

/** Keyed by layer instead of by model, because a program may reuse the layers in a model of its own. */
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
