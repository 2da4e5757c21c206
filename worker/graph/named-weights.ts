import { tf } from '../engine/tf.ts';
import { GraphError } from '../errors/graph-error.ts';
import type { LayerNode, LayerTree, PlacedWeight } from '../layers/layer-tree.ts';
import { quantizedMatrices } from '../program/pretrained.ts';
import { asWeight, type Layer } from './layers.ts';
import type { WeightOrigin } from './recording.ts';
import { pretrainedParts } from './reference-model.ts';
import { prefixesOf, referenceName, uniqueName } from './weight-names.ts';

type LayerWeight = PlacedWeight['variable'];

/** A layer whose name is the prefix of the names of `weights`. */
type Owner = Pick<LayerNode, 'layer' | 'weights'>;

/**
 * A wrapper, a recurrent layer or a custom layer owns all weights inside it. A model leaves them to its layers, and so
 * does a custom layer that has a list of `layers`.
 */
function ownersIn(node: LayerNode): Owner[] {
  const { layer, children, weights } = node;
  if (layer instanceof tf.LayersModel) return children.flatMap(ownersIn);
  const { layers: listed } = layer as { layers?: unknown };
  if (!Array.isArray(listed)) return [node];
  const inner = listed.flatMap((each) => children.filter((child) => child.layer === each)).flatMap(ownersIn);
  const taken = new Set(inner.flatMap((owner) => owner.weights.map(({ variable }) => variable)));
  const others = weights.filter(({ variable }) => !taken.has(variable));
  return inner.length > 0 && others.length === 0 ? inner : [...inner, { layer, weights: others }];
}

/** Names each owner's weights in the order of `weightsOf`. A weight with several owners gets its last name. */
function namesOf(tree: LayerTree, weightsOf: (owner: Owner) => readonly LayerWeight[]) {
  const owners = ownersIn(tree.nodes[0] as LayerNode);
  const prefixes = prefixesOf(owners.map(({ layer }) => ({ name: layer.name, className: layer.getClassName() })));
  const { referenceLayers, shared } = pretrainedParts(tree);
  const names = new Map<LayerWeight, { name: string; owner: number }>();
  const taken = new Set<string>();
  const nameIn = (layer: Layer, given: string) =>
    shared.has(given) ? given : uniqueName(referenceLayers.has(layer) ? referenceName(given) : given, taken);
  owners.forEach((each, owner) => {
    for (const weight of weightsOf(each)) {
      const name = nameIn(each.layer, `${prefixes[owner]}/${weight.originalName.split('/').at(-1)}`);
      taken.add(name);
      names.set(weight, { name, owner });
    }
  });
  return names;
}

/** Maps each weight's current `dataId` to its name and layer. */
export function weightOrigins(tree: LayerTree): Map<object, WeightOrigin> {
  const trainable = new Set(tree.weights.filter(({ isTrainable }) => isTrainable).map(({ variable }) => variable));
  const quantized = quantizedMatrices(pretrainedParts(tree).info);
  const names = namesOf(tree, ({ weights }) => weights.map(({ variable }) => variable));
  return new Map(
    [...names].map(([weight, { name, owner }]) => [
      asWeight(weight).val.dataId,
      { name, owner, trainable: trainable.has(weight), quantized: quantized.get(name) },
    ]),
  );
}

/**
 * The names that the weights have in files of format 1. Those files hold only the weights that `model.weights` lists,
 * and number equal names within a layer with the trainable weights first.
 */
export function formerNames(tree: LayerTree): Map<LayerWeight, string> {
  const listed = new Set(tree.model.weights);
  const names = namesOf(tree, ({ layer, weights }) => {
    const own = new Set(weights.map(({ variable }) => variable));
    return layer.weights.filter((weight) => own.has(weight));
  });
  return new Map([...names].flatMap(([weight, { name }]) => (listed.has(weight) ? [[weight, name]] : [])));
}

/** Throws {@link GraphError} if a quantized weight is trained, or the engine cannot dequantize it. */
export function checkQuantization(origins: ReadonlyMap<object, WeightOrigin>, isCompiled: boolean): void {
  const quantized = [...origins.values()].filter((origin) => origin.quantized !== undefined);
  if (quantized.some(({ trainable }) => trainable))
    throw new GraphError('unsupported', 'quantized weights cannot be trained; add lora, or remove quantization');
  if (quantized.length > 0 && !isCompiled) {
    const advice = 'run `hayate install cpu` or `hayate install gpu` (Linux x64), or remove quantization';
    throw new GraphError('needsXla', `quantization needs the XLA engine; ${advice}`);
  }
}
