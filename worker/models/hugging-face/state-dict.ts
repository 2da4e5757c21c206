import type { PretrainedInfo, WeightMapping } from '../../program/pretrained.ts';
import { isTextWeight, multimodalModels } from './multimodal.ts';

/*
 * Which entries of a PyTorch state dict belong to which weight, both for loading and for the export.
 */

/** The entries of the state dict that make up a weight, with their PyTorch shapes. */
export function stateDictEntries({ keys, units, layout }: WeightMapping, shape: readonly number[]) {
  const [experts, rows, columns] = shape as [number, number, number];
  if (layout === 'stackedRows') return [{ name: keys[0]!, shape: [experts * rows, columns] }];
  if (layout === 'interleaved') return [{ name: keys[0]!, shape: [rows, columns * experts] }];
  if (keys[0]!.includes('*')) {
    const entriesOf = (expert: number) =>
      keys.map((key) => ({ name: key.replace('*', String(expert)), shape: [rows / keys.length, columns] }));
    return Array.from({ length: experts }, (_, expert) => entriesOf(expert)).flat();
  }
  return keys.map((name, at) => {
    const part = shape.with(shape.length - 1, units?.[at] ?? (shape.at(-1) as number));
    if (layout === 'transposed') return { name, shape: [...part.slice(-2).reverse(), ...part.slice(0, -2)] };
    return { name, shape: layout === 'batched' ? [1, ...part] : part };
  });
}

/** Whether a weight is `[experts, outputs, inputs]`. */
export const isOfExperts = ({ name }: Pick<WeightMapping, 'name'>) => /\/(gate_up|down)_kernel$/.test(name);

/** Whether a weight is `[experts, features]`. */
export const isOfRouter = ({ name }: Pick<WeightMapping, 'name'>) => name.endsWith('/router');

/** The mapping with those of its `keys` and `otherKeys` that a file uses, even if it lacks one expert. */
export function inLayoutOf(mapping: WeightMapping, hasKey: (key: string) => boolean): WeightMapping {
  if (mapping.otherKeys === undefined) return mapping;
  const layouts = [mapping.keys, ...mapping.otherKeys];
  const isUsed = (key: string) => ['0', '1'].some((expert) => hasKey(key.replace('*', expert)));
  const keys = layouts.find((layout) => layout.some(isUsed)) ?? mapping.keys;
  const others = new Map(layouts.map((layout) => [layout.join(), layout]));
  others.delete(keys.join());
  return { ...mapping, keys, otherKeys: [...others.values()] };
}

type UnusedWeights = Pick<PretrainedInfo, 'config' | 'unusedModules'>;

/** Whether the files may have weights that training does not use, such as those for images. An export copies them. */
export const mayPassOnWeights = ({ config, unusedModules = [] }: UnusedWeights) =>
  multimodalModels.has(config['model_type']) || unusedModules.length > 0;

/** Whether `key` is one of those. */
export function isPassedOn({ config, unusedModules = [] }: UnusedWeights, key: string): boolean {
  const isOfOtherModality = multimodalModels.has(config['model_type']) && !isTextWeight(key);
  return isOfOtherModality || unusedModules.some((module) => key.startsWith(`${module}.`));
}
