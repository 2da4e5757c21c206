import { isUtf8 } from 'node:buffer';
import { fileURLToPath } from 'node:url';
import { gzipSync } from 'node:zlib';
import { rejectUnknownKeys } from '../data/samples.ts';
import { maxBytesOf, openRepository } from '../hub/repository.ts';
import { readConfined } from '../io/local-files.ts';
import type { Transform } from '../program/pixels.ts';
import { copiedFiles } from '../program/pretrained.ts';
import type { Tokenizer } from '../program/tokenizer.ts';
import { buildModel, type ModelBuilder } from './build-model.ts';
import { type Json, modelError, parseConfig, parseJson } from './config.ts';
import { imageTransforms } from './image-processor.ts';
import { weightsFileOf } from './load-weights.ts';
import { withOverrides } from './multimodal.ts';
import { loadChatTemplate, pretrainedTokenizer, withChatTemplate } from './tokenizer-files.ts';

export interface PretrainedOptions {
  /** A branch, tag or commit on the Hub. Default: `main`. */
  revision?: string | undefined;
  /** Overrides settings of config.json, or of a multimodal model's `text_config`. Null removes one. Default: none. */
  config?: Json | undefined;
  /** Replaces the chat template, also in exports: a `.jinja` file's path or URL, or another model. Default: none. */
  chatTemplate?: string | undefined;
}

export interface PretrainedModel extends ModelBuilder {
  /** The settings of config.json that define the model, with defaults. */
  config: Json;
  /** Throws ProgramError if the model has no tokenizer.json. */
  readonly tokenizer: Tokenizer;
  /** The steps of preprocessor_config.json. `augment` crops and flips at random. Throws ProgramError without one. */
  imageTransforms: (options?: { augment?: boolean }) => Transform[];
}

/** The first byte of a SentencePiece model, which is a protocol buffer. */
const sentencePieceTag = 0x0a;

/** A program's functions are called several times, and must see the same commit. */
const opened = new Map<string, Promise<PretrainedModel>>();

let needsWeights = true;

/** Lets this thread open a folder that has only a config.json, which is enough to plan a step. */
export function allowMissingWeights(): void {
  needsWeights = false;
}

/**
 * Opens a Llama, Qwen, Mistral, Gemma, Phi, GPT-2, BERT, ViT or ResNet model, or one of {@link defineArchitecture},
 * like `from_pretrained` of transformers for PyTorch. This reads only its config and tokenizer. The result of `build`
 * gets the weights when training starts. Of a multimodal model, it is the text model.
 * @param model `owner/name` on the Hugging Face Hub, or the absolute path or file URL of a folder
 * @throws ProgramError if the model is unavailable, has no safetensors weights, or has an unsupported setting
 * @example
 * const { build, tokenizer } = await fromPretrained('HuggingFaceTB/SmolLM2-135M');
 * export default defineTraining({
 *   model: (tf) => build(tf, { sequenceLength: 256, lora: { rank: 8 } }),
 *   loss: 'sparseSoftmaxCrossEntropy',
 *   optimizer: () => ({ kind: 'adamw', learningRate: 5e-4 }),
 *   data: () => textDataset('/data/train.jsonl', { tokenizer, sequenceLength: 256 }),
 * });
 */
export async function fromPretrained(model: string | URL, options: PretrainedOptions = {}): Promise<PretrainedModel> {
  rejectUnknownKeys('the second argument of fromPretrained', options, ['revision', 'config', 'chatTemplate']);
  const name = String(model).startsWith('file:') ? fileURLToPath(model) : String(model);
  const key = JSON.stringify([name, options]);
  const opening = opened.get(key) ?? open(name, options);
  opened.set(key, opening);
  opening.catch(() => opened.delete(key));
  return await opening;
}

async function open(name: string, options: PretrainedOptions): Promise<PretrainedModel> {
  const repository = await openRepository(name, options.revision, process.env);
  const { source, unavailable } = repository;
  const weightsBytes = needsWeights || repository.weightsBytes ? repository.weightsBytes : undefined;
  if (repository.names.includes('adapter_config.json') && !repository.names.includes('config.json'))
    throw modelError(name, 'it is a LoRA adapter; merge it into its base model, as hayate export --merge does');
  const names = ['config.json', ...copiedFiles].filter((file) => repository.names.includes(file));
  const paths = new Map((await repository.fetch(names)).map((path, at) => [names[at] as string, path]));
  const throwMissing = (file: string): never => {
    throw unavailable ?? modelError(name, `it has no ${file}; create one with save_pretrained of transformers`);
  };
  const read = (file: string) => readConfined(paths.get(file) ?? throwMissing(file), maxBytesOf(file));
  const readJson = (file: string) => parseJson(name, file, read(file));

  const config = parseConfig(name, withOverrides(readJson('config.json'), options.config));
  // A job that resumes from a checkpoint needs no weights in the cache.
  if (needsWeights && unavailable === undefined) weightsFileOf(repository);
  // These are copied into checkpoints and exports. Loading the tokenizer checks its file.
  for (const file of names.filter((each) => each !== 'tokenizer.json')) {
    if (file.endsWith('.json')) readJson(file);
    else if (file === 'tokenizer.model' && read(file)[0] === sentencePieceTag) continue;
    else if (!isUtf8(read(file)) || read(file).includes(0)) throw modelError(name, `${file} is not a text file`);
  }
  const own = paths.has('tokenizer.json') ? await pretrainedTokenizer(paths, config) : undefined;
  if (own === undefined && options.chatTemplate !== undefined) throwMissing('tokenizer.json');
  const template = options.chatTemplate === undefined ? undefined : await loadChatTemplate(options.chatTemplate);
  const { tokenizer, changedFiles } = (own && withChatTemplate(config, paths, own, template)) ?? {};
  const packFiles = () => {
    const contents = { ...Object.fromEntries(names.slice(1).map((file) => [file, read(file)])), ...changedFiles };
    return Object.fromEntries(
      Object.entries(contents).map(([file, each]) => [file, gzipSync(each).toString('base64')]),
    );
  };
  let files: Record<string, string> | undefined;
  return {
    config: config.settings,
    get tokenizer() {
      return tokenizer ?? throwMissing('tokenizer.json');
    },
    imageTransforms: ({ augment = false } = {}) =>
      imageTransforms(name, readJson('preprocessor_config.json'), Number(config.settings['image_size']), augment),
    build: (tf, buildOptions) => {
      files ??= packFiles();
      return buildModel(tf, config, { source, weightsBytes, files }, buildOptions);
    },
  };
}
