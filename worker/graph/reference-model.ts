import type { LayerTree } from '../layers/layer-tree.ts';
import { originOf, type PretrainedInfo, pretrainedLayers, type WeightMapping } from '../program/pretrained.ts';
import type { Layer } from './layers.ts';
import { referenceName } from './weight-names.ts';

/** The Hugging Face models inside a model: a trained model and, optionally, a frozen reference model as in DPO. */
export interface PretrainedParts {
  /** The trained model's info, extended by the reference model's own weights. Undefined if no model is pretrained. */
  info: PretrainedInfo | undefined;
  referenceLayers: ReadonlySet<Layer>;
  /** The names of the frozen weights that both models share and that are stored once, such as LoRA's base weights. */
  shared: ReadonlySet<string>;
}

/** Finds the trained model and its frozen reference model. Throws for any other combination of Hugging Face models. */
export function pretrainedParts({ members, weights: all }: LayerTree): PretrainedParts {
  const trainable = new Set(all.filter(({ isTrainable }) => isTrainable).map(({ variable }) => variable));
  const isTrained = (layer: Layer) => layer.weights.some((weight) => trainable.has(weight));
  const layersOf = Map.groupBy(
    members.map(({ layer }) => layer),
    (layer) => pretrainedLayers.get(layer),
  );
  const infos = [...layersOf.keys()].filter((info) => info !== undefined);
  if (infos.length < 2) return { info: infos[0], referenceLayers: new Set(), shared: new Set() };

  const reference = infos.find((info) => !layersOf.get(info)!.some(isTrained));
  const policy = infos.find((info) => info !== reference)!;
  const referenceAdapter = reference?.referenceAdapter;
  const hasSameBase = referenceAdapter !== undefined || isSame(reference?.source, policy.source);
  if (infos.length > 2 || reference?.source === undefined || !hasSameBase) {
    const supported = 'a second one must come from the same fromPretrained, and have trainable = false';
    throw new Error(`it contains several Hugging Face models; ${supported}`);
  }
  // Moving averages do not count as frozen, because they change even though they are not trainable.
  const frozen = new Set(
    layersOf
      .get(policy)!
      .flatMap(({ name, weights }) =>
        weights
          .filter((weight) => !trainable.has(weight) && !weight.originalName.includes('/moving_'))
          .map(({ originalName }) => `${name}/${originalName.split('/').at(-1)}`),
      ),
  );
  const mappings = new Map(policy.weights.map((mapping) => [mapping.name, mapping]));
  const hasSameFile = (mapping: WeightMapping) => referenceAdapter === undefined || originOf(mapping) === 'base';
  const isShared = (mapping: WeightMapping) =>
    frozen.has(mapping.name) && isSame(mapping, mappings.get(mapping.name)) && hasSameFile(mapping);
  // QLoRA does not quantize the trained model's `modulesToSave`. Do not quantize these modules in the reference model
  // either, so that both models start with equal weights.
  const isQlora = policy.weights.some(({ quantized }) => quantized !== undefined);
  const own = reference.weights
    .filter((mapping) => !isShared(mapping))
    .map(({ quantized, isFp8, ...mapping }): WeightMapping => {
      const isSaved = isQlora && mappings.get(mapping.name)?.role === 'saved';
      const name = referenceName(mapping.name);
      return {
        ...mapping,
        ...(quantized && !isSaved && { quantized, ...(isFp8 && { isFp8 }) }),
        name,
        isReference: true,
      };
    });
  return {
    info: { ...policy, ...(referenceAdapter && { referenceAdapter }), weights: [...policy.weights, ...own] },
    referenceLayers: new Set(layersOf.get(reference)),
    shared: new Set(reference.weights.filter(isShared).map(({ name }) => name)),
  };
}

const isSame = (a: unknown, b: unknown) => JSON.stringify(a) === JSON.stringify(b);
