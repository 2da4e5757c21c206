import { isDeepStrictEqual } from 'node:util';
import { isObject } from '@hayate/crds/object-meta.ts';
import { lineageKey } from '../../program/pretrained.ts';
import { removalAdvice } from './architectures/architecture.ts';
import type { ParsedConfig } from './config.ts';
import { multimodalModels } from './multimodal.ts';

type Json = Readonly<Record<string, unknown>>;

/**
 * Applies the user's overrides to config.json. An override that would have no effect is refused. The resulting config
 * is also exported with the model, so transformers must interpret it in the same way as Hayate.
 */

const objectAt = (json: Json, key: string): Json => (isObject(json[key]) ? json[key] : {});

const pick = (json: Json, isPicked: (key: string) => boolean): Json =>
  Object.fromEntries(Object.entries(json).filter(([key]) => isPicked(key)));

/**
 * Applies overrides to config.json. For a multimodal model, an override changes the key in `text_config`. If the same
 * key also exists at the top level, it is changed there too.
 */
export function withOverrides(json: Json, overrides: Json = {}): Json {
  if (!multimodalModels.has({ ...json, ...overrides }['model_type'])) return withTextOverrides(json, overrides);
  const isOuter = (key: string) => key in json || /^(architectures|tie_word_embeddings)$/.test(key);
  const isInner = (key: string) => !/^(architectures|model_type|text_config|vision_config)$/.test(key);
  const inner = { ...pick(overrides, isInner), ...objectAt(overrides, 'text_config') };
  return { ...json, ...pick(overrides, isOuter), text_config: withTextOverrides(objectAt(json, 'text_config'), inner) };
}

/** Before transformers 5, these RoPE parameters were top-level settings of config.json. */
const formerRopeSettings = ['rope_theta', 'partial_rotary_factor', 'original_max_position_embeddings'];

/** These RoPE parameters describe the pretrained model, so they are kept if an override replaces the RoPE scaling. */
const unscaledRopeParameters = /^(rope_theta|partial_rotary_factor|mrope_\w+)$/;

/** Applies overrides to a text model. RoPE overrides go to `rope_parameters` or `rope_scaling`, whichever is in use. */
function withTextOverrides(json: Json, overrides: Json): Json {
  const merged = { ...json, ...overrides };
  const ropeKeys = [...formerRopeSettings, 'rope_scaling', 'rope_parameters', 'rope_local_base_freq'];
  if (!ropeKeys.some((key) => key in overrides)) return merged;

  const own = objectAt(json, 'rope_parameters');
  const given = objectAt(overrides, 'rope_parameters');
  const hasLayerTypes = [own, given].some((each) => 'full_attention' in each || 'sliding_attention' in each);
  const scaling = isObject(json['rope_scaling']) ? json['rope_scaling'] : undefined;
  const isNewSpelling = isObject(json['rope_parameters']) || isObject(overrides['rope_parameters']);
  if (!isNewSpelling) {
    const rope = overriddenRope(scaling ?? {}, undefined, overrides);
    const isScaled = isObject(merged['rope_scaling']) || 'rope_theta' in (scaling ?? {});
    return withFormerSettings({ ...merged, ...(isScaled && { rope_scaling: rope }) }, rope);
  }

  const withoutScaling = pick(merged, (key) => key !== 'rope_scaling');
  if (!hasLayerTypes) {
    const rope = overriddenRope(scaling ?? own, overrides['rope_parameters'], overrides);
    return withFormerSettings({ ...withoutScaling, rope_parameters: rope }, rope);
  }
  // In Gemma, `rope_theta` and `rope_scaling` apply only to the layers with full attention.
  const full = { ...objectAt(own, 'full_attention'), ...scaling };
  const slidingOverrides = pick(
    { rope_theta: overrides['rope_local_base_freq'] },
    () => 'rope_local_base_freq' in overrides,
  );
  const byLayerType = {
    ...given,
    full_attention: overriddenRope(full, given['full_attention'], overrides),
    sliding_attention: overriddenRope(objectAt(own, 'sliding_attention'), given['sliding_attention'], slidingOverrides),
  };
  return { ...withoutScaling, rope_parameters: byLayerType };
}

/** Applies overrides to the RoPE parameters `current`. `parameters` is the user's override of `rope_parameters`. */
function overriddenRope(current: Json, parameters: unknown, overrides: Json): Json {
  const replacements = [parameters, overrides['rope_scaling']].filter((each) => each !== undefined);
  const kept = replacements.length === 0 ? current : pick(current, (key) => unscaledRopeParameters.test(key));
  const former = pick(overrides, (key) => formerRopeSettings.includes(key));
  // If an override of `rope_scaling` or `rope_parameters` is neither an object nor null, it is invalid. Store the value
  // as `rope_type`, so that the config parser rejects it later.
  const given = replacements.map((each) => (each === null || isObject(each) ? each : { rope_type: each }));
  const rope: Json = Object.assign({}, kept, ...given, former);
  return { rope_type: rope['type'] ?? 'default', ...pick(rope, (key) => rope[key] !== null) };
}

/** Copies the RoPE parameters to any top-level keys of the same name, because models such as Phi read them there. */
function withFormerSettings(json: Json, rope: Json): Json {
  return { ...json, ...pick(rope, (key) => key in json && formerRopeSettings.includes(key)) };
}

/**
 * Rewrites an override of `rope_parameters` in the names from before transformers 5, if the base model uses those
 * names. transformers 4 would silently ignore `rope_parameters`, whereas transformers 5 reads both spellings. The
 * config stays as it is if the former names cannot express the override.
 * @param base config.json without the overrides
 * @param config the parsed result of {@link withOverrides}
 */
export function withRopeNamesOf(base: Json, config: ParsedConfig): Json {
  const { json, multimodal } = config;
  if (multimodal === undefined) return withPhiScaling(withFormerRopeNames(base, json, config));
  const text = withFormerRopeNames(objectAt(base, 'text_config'), objectAt(json, 'text_config'), config);
  return { ...json, text_config: text };
}

function withFormerRopeNames(base: Json, json: Json, { architecture, settings }: ParsedConfig): Json {
  const { rope_parameters: given, ...others } = json;
  if (!isObject(given) || isObject(base['rope_parameters'])) return json;
  const isDefault = (scaling: Json) => isDeepStrictEqual(scaling, { rope_type: 'default' });

  const { rope_theta: localTheta, ...localScaling } = objectAt(given, 'sliding_attention');
  const hasLayerTypes = 'full_attention' in given;
  // The former names can express only the base frequency of the sliding layers, and only in Gemma 3.
  if (hasLayerTypes && !(isDefault(localScaling) && 'rope_local_base_freq' in settings)) return json;

  const rope = hasLayerTypes ? objectAt(given, 'full_attention') : given;
  const { rope_theta, partial_rotary_factor, ...scaling } = rope;
  const topLevel = { rope_theta, partial_rotary_factor, rope_local_base_freq: localTheta };
  // Null means no scaling, unless the architecture scales by default, as gpt-oss does.
  const scalesByDefault = architecture.config.shape['rope_parameters']?.safeParse(undefined).data !== undefined;
  return {
    ...others,
    ...Object.fromEntries(Object.entries(topLevel).filter(([, value]) => value !== undefined)),
    rope_scaling: isDefault(scaling) && !scalesByDefault ? null : scaling,
  };
}

/**
 * For Phi-3, transformers 4 refuses a `rope_scaling` with other keys than `type`, `short_factor` and `long_factor`.
 * Phi-3 reads its length of pretraining from the top level, so the copy in `rope_scaling` has no effect.
 */
function withPhiScaling(json: Json): Json {
  const { rope_type, original_max_position_embeddings: _, ...scaling } = objectAt(json, 'rope_scaling');
  if (json['model_type'] !== 'phi3' || rope_type !== 'longrope') return json;
  return { ...json, rope_scaling: { ...scaling, type: rope_type } };
}

/** If config.json has no `layer_types`, the layer types are computed from these settings. */
const layerPatterns = /^(sliding_window_pattern|max_window_layers|full_attention_interval)$/;

/**
 * Returns a message for each override that has no effect, for example because another setting takes precedence.
 * @param settings the parsed settings of the text model, after the overrides were applied
 */
export function ineffectiveOverrides(overrides: Json, settings: Json, unusedSettings: RegExp | undefined): string[] {
  const layerTypes = settings['layer_types'] as string[] | undefined;
  const hasNoWindow = layerTypes?.includes('sliding_attention') === false;
  const whyIneffective = (key: string, value: unknown): string | undefined => {
    if (value === null) return undefined;
    if (unusedSettings?.test(key)) return `${String(settings['model_type'])} does not read it; remove it`;
    if (key === 'hidden_act' && 'hidden_activation' in settings) return 'this model reads hidden_activation; set that';
    if (key === 'sliding_window' && settings['use_sliding_window'] === false)
      return 'use_sliding_window is false; set it to true';
    const asksForWindow = key === 'sliding_window' || (key === 'use_sliding_window' && value === true);
    if ((asksForWindow && hasNoWindow) || (layerPatterns.test(key) && layerTypes !== undefined))
      return `layer_types takes precedence; override that too. To remove it instead, ${removalAdvice(['layer_types'])}`;
    return undefined;
  };
  return Object.entries({ ...overrides, ...objectAt(overrides, 'text_config') }).flatMap(([key, value]) => {
    const why = whyIneffective(key, value);
    return why === undefined ? [] : [`the override of ${key} has no effect, because ${why}`];
  });
}

/** An export sets or drops these keys of every config, so they differ from the base model's without an override. */
const keysOfExports = new Set([lineageKey, 'architectures', 'auto_map', 'dtype', 'torch_dtype']);

/** Lists the settings in which two configs differ. A null counts as a missing setting. */
export function differingSettings(a: Json, b: Json): string[] {
  const keys = Object.keys({ ...a, ...b }).filter((key) => !keysOfExports.has(key));
  return keys.filter((key) => !isDeepStrictEqual(a[key] ?? null, b[key] ?? null));
}
