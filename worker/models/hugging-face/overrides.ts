import { isObject } from '@hayate/crds/object-meta.ts';
import { multimodalModels } from './multimodal.ts';

type Json = Readonly<Record<string, unknown>>;

/**
 * An override of config.json either takes effect or is refused. The result is also the config.json of the export, so it
 * must mean the same to transformers.
 */

const objectAt = (json: Json, key: string): Json => (isObject(json[key]) ? json[key] : {});

const pick = (json: Json, isPicked: (key: string) => boolean): Json =>
  Object.fromEntries(Object.entries(json).filter(([key]) => isPicked(key)));

/** Applies overrides to config.json. In a multimodal model, they change `text_config` and its top-level duplicates. */
export function withOverrides(json: Json, overrides: Json = {}): Json {
  if (!multimodalModels.has({ ...json, ...overrides }['model_type'])) return withTextOverrides(json, overrides);
  const isOuter = (key: string) => key in json || /^(architectures|tie_word_embeddings)$/.test(key);
  const isInner = (key: string) => !/^(architectures|model_type|text_config|vision_config)$/.test(key);
  const inner = { ...pick(overrides, isInner), ...objectAt(overrides, 'text_config') };
  return { ...json, ...pick(overrides, isOuter), text_config: withTextOverrides(objectAt(json, 'text_config'), inner) };
}

/** Before transformers 5, these parameters of rotary embeddings were settings of their own. */
const formerRopeSettings = ['rope_theta', 'partial_rotary_factor', 'original_max_position_embeddings'];

/** These parameters describe the pretrained model, so they stay if the type of scaling is replaced. */
const unscaledRopeParameters = /^(rope_theta|partial_rotary_factor|mrope_\w+)$/;

/** Applies overrides to a text model. A rotary override, in old or new form, is written to the form that is read. */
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

/** @param parameters the override of `rope_parameters`. Like `rope_scaling`, it replaces the type of scaling. */
function overriddenRope(current: Json, parameters: unknown, overrides: Json): Json {
  const replacements = [parameters, overrides['rope_scaling']].filter((each) => each !== undefined);
  const kept = replacements.length === 0 ? current : pick(current, (key) => unscaledRopeParameters.test(key));
  const former = pick(overrides, (key) => formerRopeSettings.includes(key));
  // A scaling that is not an object is kept as `rope_type`, so that parsing refuses it.
  const given = replacements.map((each) => (each === null || isObject(each) ? each : { rope_type: each }));
  const rope: Json = Object.assign({}, kept, ...given, former);
  return { rope_type: rope['type'] ?? 'default', ...pick(rope, (key) => rope[key] !== null) };
}

/** Updates the top-level copies of rotary parameters. Phi reads `original_max_position_embeddings` from there. */
function withFormerSettings(json: Json, rope: Json): Json {
  return { ...json, ...pick(rope, (key) => key in json && formerRopeSettings.includes(key)) };
}

/** The settings from which `layer_types` is computed if it is absent. */
const layerPatterns = /^(sliding_window_pattern|max_window_layers|full_attention_interval)$/;

/**
 * One message per override without effect: another setting takes precedence, or the architecture does not read it.
 * @param settings the parsed settings of the text model, with the overrides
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
      return 'layer_types takes precedence; override that too, or set it to null';
    return undefined;
  };
  return Object.entries({ ...overrides, ...objectAt(overrides, 'text_config') }).flatMap(([key, value]) => {
    const why = whyIneffective(key, value);
    return why === undefined ? [] : [`the override of ${key} has no effect, because ${why}`];
  });
}
