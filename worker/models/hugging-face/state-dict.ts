import type { PretrainedInfo, WeightMapping } from '../../program/pretrained.ts';
import type { FileTensor } from '../files/source-tensor.ts';
import { isTextWeight, multimodalModels, textBackbone } from './multimodal.ts';
import { DequantizedFiles } from './quantized-tensors.ts';
import type { TensorTable } from './tensor-table.ts';

/* Maps the entries of a PyTorch state dict to a model's weights. Loading and exporting both use this mapping. */

/** The entries of the state dict that make up a weight, with their PyTorch shapes. */
export function stateDictEntries({ keys, units, layout }: WeightMapping, shape: readonly number[]) {
  const [experts, rows, columns] = shape as [number, number, number];
  if (layout === 'stackedRows') return [{ name: keys[0]!, shape: [experts * rows, columns] }];
  if (layout === 'interleaved') return [{ name: keys[0]!, shape: [rows, columns * experts] }];
  if (layout === 'transposedStack') return [{ name: keys[0]!, shape: [experts, columns, rows] }];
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

/** Whether a weight stacks the matrices of all experts, as `[experts, outputs, inputs]`. */
export const isOfExperts = ({ name }: Pick<WeightMapping, 'name'>) => /\/(gate_up|up|down)_kernel$/.test(name);

export const isOfRouter = ({ name }: Pick<WeightMapping, 'name'>) => name.endsWith('/router');

/** Returns `mapping` with the key names that the model's files use: either `keys` or an entry of `otherKeys`. */
export function inLayoutOf(mapping: WeightMapping, hasKey: (key: string) => boolean): WeightMapping {
  if (mapping.otherKeys === undefined) return mapping;
  const layouts = [mapping.keys, ...mapping.otherKeys];
  const isUsed = (key: string) => ['0', '1'].some((expert) => hasKey(key.replace('*', expert)));
  const keys = layouts.find((layout) => layout.some(isUsed)) ?? mapping.keys;
  const others = new Map(layouts.map((layout) => [layout.join(), layout]));
  others.delete(keys.join());
  return { ...mapping, keys, otherKeys: [...others.values()] };
}

/** Removes the name of the backbone, such as `bert.`, which the keys of a model without a head lack. */
const withoutPrefix = (key: string) => key.slice(key.indexOf('.') + 1);

/** The first part of the backbone's keys, such as `bert.`. Every model creates a weight of its backbone first. */
export const prefixOf = (key: string) => key.slice(0, key.indexOf('.') + 1);

/** Returns a function that gives a name as `AutoModel` has it, if the model has no head. Other names are kept. */
export function exportedName(isBackbone: boolean | undefined, firstName = ''): (name: string) => string {
  const prefix = prefixOf(firstName);
  return (name) => (isBackbone && name.startsWith(prefix) ? name.slice(prefix.length) : name);
}

type UnusedWeights = Pick<PretrainedInfo, 'config' | 'unusedModules'>;

/** Matches Qwen's weights for multi-token prediction and vision. Text-only models ship them but do not use them. */
const ignoredByTextModels = /^(mtp|model\.visual)\./;

/** Whether training never uses the tensor `key`, such as a vision weight. An export copies such a tensor unchanged. */
export function isCopied({ config, unusedModules = [] }: UnusedWeights, key: string): boolean {
  const isOfOtherModality = multimodalModels.has(config['model_type']) && !isTextWeight(key);
  const isOfUnusedModule = unusedModules
    .flatMap((module) => [module, withoutPrefix(module)])
    .some((module) => key.startsWith(`${module}.`));
  return isOfOtherModality || isOfUnusedModule || ignoredByTextModels.test(key);
}

/** Whether an export of the whole model copies tensors from the files of the base model. */
export function copiesTensors({ source, copiedFrom, config, unusedModules = [] }: PretrainedInfo): boolean {
  if (copiedFrom !== undefined) return copiedFrom.length > 0;
  // The tensors in the files are not known here, so infer the answer from the config.
  return source !== undefined && (multimodalModels.has(config['model_type']) || unusedModules.length > 0);
}

/** Constants that older versions of transformers saved with the weights. */
const buffers = /\.(attn\.(masked_)?bias|inv_freq|position_ids|num_batches_tracked)$/;

/** The tensors in a model's files, indexed by the keys that transformers uses. */
export class StateDict {
  /** The tensors that training never uses. An export copies them unchanged. */
  readonly copied: FileTensor[] = [];
  /** The dequantized tensors of the files. If several shards have a tensor of the same name, only the last is kept. */
  readonly files: DequantizedFiles;
  readonly #byKey = new Map<string, FileTensor>();

  /** Indexes the tensors. Records in `table` which tensors are replaced, dequantized, copied or ignored as buffers. */
  constructor(info: UnusedWeights, tensors: readonly FileTensor[], table: TensorTable) {
    const { savedKey = String } = multimodalModels.get(info.config['model_type']) ?? {};
    // If several shard files have a tensor of the same name, the last file wins, as in transformers.
    const lastOfName = new Map(tensors.map((tensor) => [tensor.name, tensor]));
    for (const tensor of tensors) if (lastOfName.get(tensor.name) !== tensor) table.assign(tensor, 'replaced');
    const latest = tensors.filter((tensor) => lastOfName.get(tensor.name) === tensor);
    this.files = new DequantizedFiles(info.config, latest, table);
    for (const tensor of this.files.tensors) {
      // Early BERT checkpoints use the names `gamma` and `beta` instead of `weight` and `bias`.
      const key = savedKey(tensor.name)
        .replace(/\.gamma$/, '.weight')
        .replace(/\.beta$/, '.bias');
      if (isCopied(info, tensor.name)) this.copied.push(tensor);
      else if (buffers.test(key)) table.assign(tensor, 'buffer');
      else this.#byKey.set(key, tensor);
    }
    for (const tensor of this.copied) table.assign(tensor, 'copied');
  }

  /**
   * Finds a tensor under any spelling of its key. A headless model such as GPT2Model omits the first part of the key.
   * Qwen3.5 may insert `language_model`, and transformers 5 may save Nemotron-H's `backbone` as `model`.
   */
  find(key: string): FileTensor | undefined {
    const inMultimodalModel = key.replace(/^model\b/, textBackbone);
    const spellings = [key, withoutPrefix(key), inMultimodalModel, key.replace(/^backbone\b/, 'model')];
    return this.#byKey.get(spellings.find((each) => this.#byKey.has(each)) ?? key);
  }
}
