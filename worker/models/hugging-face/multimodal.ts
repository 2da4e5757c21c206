import { isObject } from '@hayate/crds/object-meta.ts';

type Json = Readonly<Record<string, unknown>>;

/** Describes a vision-language model. Hayate builds only its text model. */
export interface Multimodal {
  className: string;
  /** Whether transformers also has a `…ForSequenceClassification`. */
  hasClassifier?: true;
  /** The default `model_type` of `text_config`. */
  textType: string;
  /** The default of `tie_word_embeddings`. */
  isTied: boolean;
  /** Converts the name of a parameter to its key in model.safetensors. */
  savedKey: (name: string) => string;
}

export const textBackbone = 'model.language_model';

/** Maps a parameter name to its key in LLaVA-style weight files, which keep the names from before transformers 4.52. */
const llavaKey = (name: string) =>
  name.replace(/^model\.language_model\./, 'language_model.model.').replace(/^lm_head\./, 'language_model.lm_head.');

/** Maps a parameter name of Gemma 4 12B to its saved key, by undoing how transformers renames the vision modules. */
const unifiedKey = (name: string) =>
  name
    .replace(/\bembed_vision\.(?=patch_|pos_)/, 'vision_embedder.')
    .replace('embed_vision.multimodal_embedder.', 'embed_vision.');

/** Converts a key in model.safetensors to a parameter name. Covers only the text model of a multimodal model. */
export const parameterOfSavedKey = (key: string) =>
  key.replace(/^language_model\.model\./, 'model.language_model.').replace(/^language_model\.lm_head\./, 'lm_head.');

export const multimodalModels = new Map<unknown, Multimodal>(
  Object.entries({
    gemma3: {
      className: 'Gemma3ForConditionalGeneration',
      hasClassifier: true,
      textType: 'gemma3_text',
      isTied: true,
      savedKey: llavaKey,
    },
    gemma4: { className: 'Gemma4ForConditionalGeneration', textType: 'gemma4_text', isTied: true, savedKey: String },
    gemma4_unified: {
      className: 'Gemma4UnifiedForConditionalGeneration',
      textType: 'gemma4_unified_text',
      isTied: true,
      savedKey: unifiedKey,
    },
    mistral3: { className: 'Mistral3ForConditionalGeneration', textType: 'mistral', isTied: true, savedKey: llavaKey },
    muse_glimmer: {
      className: 'MuseGlimmerForConditionalGeneration',
      textType: 'muse_glimmer_text',
      isTied: false,
      savedKey: String,
    },
    qwen3_5: {
      className: 'Qwen3_5ForConditionalGeneration',
      hasClassifier: true,
      textType: 'qwen3_5_text',
      isTied: false,
      savedKey: String,
    },
    qwen3_5_moe: {
      className: 'Qwen3_5MoeForConditionalGeneration',
      textType: 'qwen3_5_moe_text',
      isTied: false,
      savedKey: String,
    },
  }),
);

export const isTextWeight = (key: string) => /^((model\.)?language_model|lm_head|score)\./.test(key);

const textOf = ({ text_config: text }: Json): Json => (isObject(text) ? text : {});

/** Extracts the text model's config from a multimodal config.json. Any other config is returned unchanged. */
export function textConfig(json: Json): Json {
  const multimodal = multimodalModels.get(json['model_type']);
  if (multimodal === undefined) return json;
  const text = textOf(json);
  return {
    model_type: multimodal.textType,
    ...text,
    architectures: json['architectures'] ?? null,
    eos_token_id: json['eos_token_id'] ?? text['eos_token_id'],
    tie_word_embeddings: json['tie_word_embeddings'] ?? text['tie_word_embeddings'] ?? multimodal.isTied,
  };
}
