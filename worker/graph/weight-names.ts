/** A layer as its model names it. */
interface NamedLayer {
  name: string;
  className: string;
}

/**
 * The prefix of the weights' names for each layer. It is the layer's name if the program gave it one. TensorFlow.js
 * makes up names such as `dense_Dense7`, with a number that depends on what else the process has built. These become
 * `dense2` for the second dense layer of the model.
 */
export function prefixesOf(layers: readonly NamedLayer[]): string[] {
  const counts = new Map<string, number>();
  return layers.map(({ name, className }) => {
    const kind = className.toLowerCase();
    const number = (counts.get(kind) ?? 0) + 1;
    counts.set(kind, number);
    const isMadeUp = name.endsWith(className + (/\d+$/.exec(name)?.[0] ?? ''));
    return isMadeUp ? `${kind}${number}` : name;
  });
}

/** `name`, or `name_2` and so on where it is taken: the LSTMs in a bidirectional layer both have a kernel. */
export function freeName(name: string, taken: { has: (name: string) => boolean }): string {
  let candidate = name;
  for (let n = 2; taken.has(candidate); n++) candidate = `${name}_${n}`;
  return candidate;
}

/** The names that a training gives to the weights of a model.json. `names` are those in the file, in its order. */
export function namesInTraining(topology: unknown, names: readonly string[]): string[] {
  const layers = layersIn(topology);
  const prefixes = prefixesOf(layers);
  const prefixOf = new Map(layers.map(({ name }, at) => [name, prefixes[at]]));
  const taken = new Set<string>();
  for (const name of names) {
    const parts = name.split('/');
    // Names of layers may have slashes, a layer may put names of its own before those of its weights, and Keras 3 puts the model's name first.
    const layer = parts
      .flatMap((_, first) => parts.slice(first).map((_part, left) => parts.slice(first, -1 - left).join('/')))
      .find((part) => prefixOf.has(part));
    taken.add(freeName(layer === undefined ? name : `${prefixOf.get(layer)}/${parts.at(-1)}`, taken));
  }
  return [...taken];
}

/**
 * Gives each layer that is called like an earlier one another name, in the topology itself. Inner models may have layers of the same name,
 * but `tf.loadLayersModel` refuses them. Returns the names of the layers that hold no others, in order.
 */
export function nameApart(topology: unknown, taken = new Set<string>()): string[] {
  const { config } = topology as Config;
  const layers = (Array.isArray(config) ? config : (config?.layers ?? [])) as Config[];
  const renamed = new Map<unknown, string>();
  const names = layers.flatMap((layer) => {
    const own = layer.config;
    if (own === undefined || Array.isArray(own) || own.layers !== undefined) return nameApart(layer, taken);
    const name = freeName(own.name ?? '', taken);
    taken.add(name);
    renamed.set(own.name, name);
    own.name = name;
    if (layer.name !== undefined) layer.name = name;
    return [name];
  });
  const { input_layers: inputs = [], output_layers: outputs = [] } = Array.isArray(config) ? {} : (config ?? {});
  for (const reference of [...inputs, ...outputs, ...layers.flatMap((layer) => (layer.inbound_nodes ?? []).flat())])
    reference[0] = renamed.get(reference[0]) ?? reference[0];
  return names;
}

/** Layers that hold no others, in order. Keras writes `model_config` around them. */
function layersIn(topology: unknown): NamedLayer[] {
  const { model_config: inner, class_name: className = '', config } = (topology ?? {}) as Config;
  if (inner !== undefined) return layersIn(inner);
  if (Array.isArray(config)) return config.flatMap(layersIn);
  if (config?.layers !== undefined) return config.layers.flatMap(layersIn);
  return [{ name: config?.name ?? '', className }];
}

/** A layer by its name, and which of its outputs. */
type Reference = unknown[];

interface Config {
  model_config?: unknown;
  class_name?: string;
  name?: string;
  inbound_nodes?: Reference[][];
  config?: unknown[] | { name?: string; layers?: unknown[]; input_layers?: Reference[]; output_layers?: Reference[] };
}
