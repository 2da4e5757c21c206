import type { History } from '../../checkpoint/history.ts';
import type { PretrainedInfo } from '../../program/pretrained.ts';
import { listNames } from '../files/initial-weights.ts';

export const isClassifier = ({ config }: PretrainedInfo): boolean =>
  String(config['architectures']).endsWith('Classification');

/** Whether a language model stops at other tokens than its base model. Only its generation config lists them. */
export function hasOwnGenerationConfig(pretrained: PretrainedInfo): boolean {
  const { hasOwnStopTokens = false, files } = pretrained;
  return hasOwnStopTokens && 'generation_config.json' in files && !isClassifier(pretrained);
}

/**
 * Lists what a model loses if PEFT loads it as an adapter of its base model. PEFT reads only the adapter's weights, and
 * takes all else from the base model.
 */
export function lostInAdapter(pretrained: PretrainedInfo, history: History | undefined): string[] {
  if (isClassifier(pretrained)) return ['the class names'];
  const settings = pretrained.overriddenSettings ?? settingsInRecipe(pretrained, history);
  return [
    ...(settings.length > 0 ? [`the changed config (${listNames(settings)})`] : []),
    ...(hasOwnGenerationConfig(pretrained) ? ['the stop tokens'] : []),
  ];
}

/** A checkpoint of 0.7.0 records no overridden settings, but has the parameters of a built-in program. */
function settingsInRecipe({ growsEmbeddings }: PretrainedInfo, history: History | undefined): string[] {
  return [...(history?.recipe?.['config'] ? ['the parameter config'] : []), ...(growsEmbeddings ? ['vocab_size'] : [])];
}
