import type { SavedModel } from './saved-model.ts';

interface NamedLayer {
  name: string;
  className: string;
}

/** The checkpoint name of a weight that belongs only to the frozen reference model, as in DPO. */
export const referenceName = (name: string) => `reference/${name}`;

/**
 * Returns the prefix of each layer's weight names. If the program named a layer, that name is the prefix. Generated
 * names such as `dense_Dense7` depend on what else the process has built. They are therefore renumbered per model: the
 * second dense layer becomes `dense2`. Stored files also number a name that only ends in the class, such as
 * `userEmbedding`. See {@link givenNames}.
 */
export function prefixesOf(layers: readonly NamedLayer[]): string[] {
  const counts = new Map<string, number>();
  return layers.map(({ name, className }) => {
    const kind = className.toLowerCase();
    const number = (counts.get(kind) ?? 0) + 1;
    counts.set(kind, number);
    const isGenerated = name.endsWith(className + (/\d+$/.exec(name)?.[0] ?? ''));
    return isGenerated ? `${kind}${number}` : name;
  });
}

const isGeneratedName = ({ name, className }: NamedLayer) =>
  /\d$/.test(name) && name.replace(/\d+$/, '').endsWith(`_${className}`);

/** Appends `_2`, `_3`, … if `name` is taken. For example, both LSTMs of a bidirectional layer have a `kernel`. */
export function uniqueName(name: string, taken: { has: (name: string) => boolean }): string {
  let candidate = name;
  for (let n = 2; taken.has(candidate); n++) candidate = `${name}_${n}`;
  return candidate;
}

/** Whether a weight's name matches a pattern of the program, in which `*` stands for any text. */
export function matchesPattern(pattern: string, name: string): boolean {
  const literals = pattern.split('*').map((part) => RegExp.escape(part));
  return new RegExp(`^${literals.join('.*')}$`).test(name);
}

/**
 * Maps the name of each weight whose layer is numbered although the program has named it, such as
 * `embedding1/embeddings`, to the name that the program has given, such as `userEmbedding/embeddings`.
 */
export function givenNames({ topology, weights }: Pick<SavedModel, 'topology' | 'weights'>): Record<string, string> {
  const placed = placeWeights(
    topology,
    weights.map(({ layersName }) => layersName),
  );
  return Object.fromEntries(placed.flatMap(({ givenName }, at) => (givenName ? [[weights[at]!.name, givenName]] : [])));
}

export interface PlacedName {
  name: string;
  /** See {@link givenNames}. */
  givenName: string | undefined;
  /** Whether the weight is of a model inside a wrapper. Its name then does not depend on the file's order. */
  isWrapped: boolean;
  /** Whether the weight is of a recurrent layer whose gates use the sigmoid. */
  hasSigmoidGates: boolean;
}

/** Finds the layer of each weight of a model.json. The weights of a wrapped model belong to the wrapper. */
export function placeWeights(topology: unknown, names: readonly string[]): PlacedName[] {
  const layers = layersIn(topology);
  const prefixes = prefixesOf(layers);
  const inner = layers.flatMap(({ wrapped }, owner) =>
    wrapped.map((layer, position) => ({ ...layer, owner, position: position + 1 })),
  );
  const unique = [...Map.groupBy(inner, ({ name }) => name).values()].filter(({ length }) => length === 1).flat();
  const outer = layers.map((layer, owner) => ({ ...layer, owner, position: 0 }));
  const places = new Map([...unique, ...outer].map((place) => [place.name, place]));
  const found = names.map((name, at) => {
    const parts = name.split('/');
    // Find the layer's name within the weight's path, by trying every run of consecutive path components. The position
    // varies: a layer name may contain slashes, a layer may append scopes, and Keras 3 prepends the model name.
    const layer = parts
      .flatMap((_, first) => parts.slice(first).map((_part, left) => parts.slice(first, -1 - left).join('/')))
      .find((part) => places.has(part));
    const { owner, position = 0, hasSigmoidGates = false } = (layer !== undefined && places.get(layer)) || {};
    return {
      at,
      owner,
      position,
      hasSigmoidGates,
      given: owner === undefined ? name : `${prefixes[owner]}/${parts.at(-1)}`,
    };
  });
  const taken = new Set<string>();
  const placed: PlacedName[] = [];
  for (const { at, owner = -1, position, hasSigmoidGates, given } of found.sort((a, b) => a.position - b.position)) {
    const name = uniqueName(given, taken);
    taken.add(name);
    const layer = layers[owner];
    const isGiven = layer && layer.name !== prefixes[owner] && !isGeneratedName(layer);
    const givenName = isGiven ? layer.name + name.slice(prefixes[owner]!.length) : undefined;
    placed[at] = { name, givenName, isWrapped: position > 0, hasSigmoidGates };
  }
  return placed;
}

/**
 * Renames duplicate layers in `topology` in place. Nested models may reuse layer names, but `tf.loadLayersModel`
 * rejects duplicates. Returns the names of the leaf layers, in order.
 */
export function deduplicateLayerNames(topology: unknown, taken = new Set<string>()): string[] {
  const { config } = topology as Config;
  const layers = (Array.isArray(config) ? config : (config?.layers ?? [])) as Config[];
  const renamed = new Map<unknown, string>();
  const names = layers.flatMap((layer) => {
    const layerConfig = layer.config;
    if (layerConfig === undefined || Array.isArray(layerConfig) || isModel(layer))
      return deduplicateLayerNames(layer, taken);
    // The connections use the outer name. TensorFlow.js would wait for ever for a layer that has lost it.
    const given = layer.name ?? layerConfig.name ?? '';
    const name = uniqueName(given, taken);
    taken.add(name);
    renamed.set(given, name);
    layerConfig.name = name;
    if (layer.name !== undefined) layer.name = name;
    return [name];
  });
  const { input_layers: inputs = [], output_layers: outputs = [] } = Array.isArray(config) ? {} : (config ?? {});
  for (const reference of [...inputs, ...outputs, ...layers.flatMap((layer) => (layer.inbound_nodes ?? []).flat())])
    reference[0] = renamed.get(reference[0]) ?? reference[0];
  return names;
}

/** A custom layer may have a setting named `layers` too. */
const isModel = ({ class_name: className = 'Model' }: Config) =>
  /^(Hayate)?(Model|Sequential)$|^Functional$/.test(className);

interface SavedLayer extends NamedLayer {
  hasSigmoidGates: boolean;
  /** If the layer wraps a model, the leaf layers of that model. */
  wrapped: SavedLayer[];
}

/** The leaf layers, in order. Keras wraps the topology in `model_config`. */
function layersIn(topology: unknown): SavedLayer[] {
  const { model_config: inner, class_name: className = '', config = {} } = (topology ?? {}) as Config;
  if (inner !== undefined) return layersIn(inner);
  if (Array.isArray(config)) return config.flatMap(layersIn);
  if (config?.layers !== undefined && isModel(topology as Config)) return config.layers.flatMap(layersIn);
  const { name = '', layer, recurrent_activation: gates } = config ?? {};
  const inside = layer === undefined ? [] : layersIn(layer);
  const wrapped = className === 'TimeDistributed' ? inside.flatMap((each) => [each, ...each.wrapped]) : [];
  const hasSigmoidGates = gates === 'sigmoid' || (inside.length === 1 && inside[0]!.hasSigmoidGates);
  return [{ name, className, hasSigmoidGates, wrapped }];
}

/** A reference to a layer's output in a Keras topology: the layer's name, followed by indices. */
type Reference = unknown[];

interface Config {
  model_config?: unknown;
  class_name?: string;
  name?: string;
  inbound_nodes?: Reference[][];
  config?: unknown[] | Settings;
}

interface Settings {
  name?: string;
  layers?: unknown[];
  input_layers?: Reference[];
  output_layers?: Reference[];
  layer?: unknown;
  recurrent_activation?: unknown;
}
