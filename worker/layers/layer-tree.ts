import { LayersModel, type LayerVariable, layers } from '@tensorflow/tfjs-layers';

type Layer = layers.Layer;

/** One place of a layer in a model. A layer that two containers share has a node in each. */
export interface LayerNode {
  layer: Layer;
  /** The layer's name, after those of the wrappers and custom layers around it. A cell has the path of its RNN. */
  path: string;
  /** Whether the layer or anything around it has `trainable: false`. */
  isFrozen: boolean;
  children: LayerNode[];
  /** The weights of the layer and of all layers inside it. Their order does not depend on `trainable`. */
  weights: PlacedWeight[];
}

export interface PlacedWeight {
  variable: LayerVariable;
  /** The layer that created the weight. */
  layer: Layer;
  isTrainable: boolean;
  /** The `isFrozen` of the weight's layer. A moving average is never trainable, but is frozen only with its layer. */
  isFrozen: boolean;
}

export interface LayerTree {
  model: LayersModel;
  /** Every node, each before those inside it. The first one is the model's. */
  nodes: LayerNode[];
  /** The layers that the model and its nested models list, other than models. A saved topology has the same list. */
  members: LayerNode[];
  weights: PlacedWeight[];
}

const builtInside = new WeakMap<Layer, Set<Layer>>();

/** Notes that `outer` has built `inner`. The tree thus also finds a layer in a `#private` field or in a closure. */
export function noteInnerLayer(outer: Layer, inner: Layer): void {
  if (outer.getClassName() === 'TimeDistributed') return noteInnerLayer(wrappedBy(outer), inner);
  if (outer !== inner) builtInside.set(outer, (builtInside.get(outer) ?? new Set()).add(inner));
}

export const wrappedBy = (wrapper: Layer) => (wrapper as Layer & { layer: Layer }).layer;

/** Finds all layers of a model, also inside nested models, wrappers, recurrent layers and custom layers. */
export function layerTree(model: LayersModel): LayerTree {
  const listed = new Set(listedBy(model));
  const root = nodeOf(model, { path: model.name, isFrozen: false, isMember: true, ancestors: [], listed });
  return { model, nodes: flatten(root), members: membersOf(root), weights: root.weights };
}

export const flatten = (node: LayerNode): LayerNode[] => [node, ...node.children.flatMap(flatten)];

const membersOf = (node: LayerNode): LayerNode[] =>
  node.layer instanceof LayersModel ? node.children.flatMap(membersOf) : [node];

const listedBy = (layer: Layer): Layer[] =>
  layer instanceof LayersModel ? [layer, ...layer.layers.flatMap(listedBy)] : [layer];

interface Place {
  path: string;
  isFrozen: boolean;
  /** Whether there are only models around the layer. */
  isMember: boolean;
  ancestors: readonly Layer[];
  /** The models and their members. A field that holds one of them is a reference, as in a tied output head. */
  listed: ReadonlySet<Layer>;
}

function nodeOf(layer: Layer, place: Place): LayerNode {
  const { path, listed } = place;
  const isFrozen = place.isFrozen || !layer.trainable;
  const isMember = place.isMember && layer instanceof LayersModel;
  const ancestors = [...place.ancestors, layer];
  const childOf = (inner: Layer) => {
    const below = inner instanceof layers.RNNCell ? path : `${path}/${inner.name}`;
    return nodeOf(inner, { path: isMember ? inner.name : below, isFrozen, isMember, ancestors, listed });
  };
  if (layer instanceof LayersModel) {
    const children = layer.layers.map(childOf);
    return { layer, path, isFrozen, children, weights: children.flatMap(({ weights }) => weights) };
  }

  const found = new Set([...layersIn(Object.values(layer)), ...(builtInside.get(layer) ?? [])]);
  const isReference = (inner: Layer) => listed.has(inner) && layer.getClassName() !== 'TimeDistributed';
  const children = outermost(
    [...found].filter((inner) => !ancestors.includes(inner) && !isReference(inner)).map(childOf),
  );
  return { layer, path, isFrozen, children, weights: weightsIn(layer, isFrozen, children) };
}

/** Leaves out each node whose layer is also inside another node, such as a cell beside its RNN. */
function outermost(nodes: readonly LayerNode[]): LayerNode[] {
  const seen = new Set<Layer>();
  const bySize = nodes.map(flatten).sort((a, b) => b.length - a.length);
  return bySize.flatMap((subtree) => {
    const node = subtree[0] as LayerNode;
    if (seen.has(node.layer)) return [];
    for (const { layer } of subtree) seen.add(layer);
    return [node];
  });
}

/** Orders a layer's own weights and those of its children as they were built, and lists each weight once. */
function weightsIn(layer: Layer, isFrozen: boolean, children: readonly LayerNode[]): PlacedWeight[] {
  const trainable = new Set(layer.trainableWeights);
  // A custom layer may also freeze the weights of an inner layer by listing them as not trainable.
  const held = new Set(layer.nonTrainableWeights);
  const inner = children.map(({ weights }) =>
    weights.map((weight) => ({ ...weight, isTrainable: weight.isTrainable && !held.has(weight.variable) })),
  );
  const ofChildren = new Set(inner.flat().map(({ variable }) => variable));
  const own = layer.weights
    .filter((variable) => !ofChildren.has(variable))
    .map((variable) => [{ variable, layer, isFrozen, isTrainable: !isFrozen && trainable.has(variable) }]);
  const firstId = (group: PlacedWeight[]) => Math.min(...group.map(({ variable }) => variable.id));
  const groups = [...own, ...inner].filter(({ length }) => length > 0).sort((a, b) => firstId(a) - firstId(b));
  return [...new Map(groups.flat().map((weight) => [weight.variable, weight])).values()];
}

/** The layers among `values`, also inside lists, sets, maps and plain objects. */
function layersIn(values: readonly unknown[]): Layer[] {
  const found = new Set(values);
  // Iterating over a set also visits the elements that the loop adds.
  for (const value of found) for (const element of elementsOf(value)) found.add(element);
  return [...found].filter((value) => value instanceof layers.Layer);
}

function elementsOf(value: unknown): Iterable<unknown> {
  if (Array.isArray(value) || value instanceof Set || value instanceof Map) return value.values();
  return value instanceof Object && Object.getPrototypeOf(value) === Object.prototype ? Object.values(value) : [];
}
