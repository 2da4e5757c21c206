interface NamedLayer {
  name: string;
  className: string;
}

/** The checkpoint name of a weight that belongs only to the frozen reference model, as in DPO. */
export const referenceName = (name: string) => `reference/${name}`;

/**
 * Returns the prefix of each layer's weight names. If the program named a layer, that name is the prefix. Generated
 * names such as `dense_Dense7` depend on what else the process has built. They are therefore renumbered per model: the
 * second dense layer becomes `dense2`.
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

/** Appends `_2`, `_3`, … if `name` is taken. For example, both LSTMs of a bidirectional layer have a `kernel`. */
export function uniqueName(name: string, taken: { has: (name: string) => boolean }): string {
  let candidate = name;
  for (let n = 2; taken.has(candidate); n++) candidate = `${name}_${n}`;
  return candidate;
}

/** Translates the weight names of a model.json, given in file order, to Hayate's names. */
export function canonicalWeightNames(topology: unknown, names: readonly string[]): string[] {
  const layers = layersIn(topology);
  const prefixes = prefixesOf(layers);
  const prefixOf = new Map(layers.map(({ name }, at) => [name, prefixes[at]]));
  const taken = new Set<string>();
  for (const name of names) {
    const parts = name.split('/');
    // Find the layer's name within the weight's path, by trying every run of consecutive path components. The position
    // varies: a layer name may contain slashes, a layer may append scopes, and Keras 3 prepends the model name.
    const layer = parts
      .flatMap((_, first) => parts.slice(first).map((_part, left) => parts.slice(first, -1 - left).join('/')))
      .find((part) => prefixOf.has(part));
    taken.add(uniqueName(layer === undefined ? name : `${prefixOf.get(layer)}/${parts.at(-1)}`, taken));
  }
  return [...taken];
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
    if (layerConfig === undefined || Array.isArray(layerConfig) || layerConfig.layers !== undefined)
      return deduplicateLayerNames(layer, taken);
    const name = uniqueName(layerConfig.name ?? '', taken);
    taken.add(name);
    renamed.set(layerConfig.name, name);
    layerConfig.name = name;
    if (layer.name !== undefined) layer.name = name;
    return [name];
  });
  const { input_layers: inputs = [], output_layers: outputs = [] } = Array.isArray(config) ? {} : (config ?? {});
  for (const reference of [...inputs, ...outputs, ...layers.flatMap((layer) => (layer.inbound_nodes ?? []).flat())])
    reference[0] = renamed.get(reference[0]) ?? reference[0];
  return names;
}

/** The leaf layers, in order. Keras wraps the topology in `model_config`. */
function layersIn(topology: unknown): NamedLayer[] {
  const { model_config: inner, class_name: className = '', config } = (topology ?? {}) as Config;
  if (inner !== undefined) return layersIn(inner);
  if (Array.isArray(config)) return config.flatMap(layersIn);
  if (config?.layers !== undefined) return config.layers.flatMap(layersIn);
  return [{ name: config?.name ?? '', className }];
}

/** A reference to a layer's output in a Keras topology: the layer's name, followed by indices. */
type Reference = unknown[];

interface Config {
  model_config?: unknown;
  class_name?: string;
  name?: string;
  inbound_nodes?: Reference[][];
  config?: unknown[] | { name?: string; layers?: unknown[]; input_layers?: Reference[]; output_layers?: Reference[] };
}
