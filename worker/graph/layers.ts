import { override } from '../engine/override.ts';
import { type LayersModel, type Tensor, tf, type Variable } from '../engine/tf.ts';
import { GraphError } from '../errors/graph-error.ts';
import type { LayerNode, LayerTree } from '../layers/layer-tree.ts';
import { wiredOptions } from '../layers/run-model.ts';
import type { Recording } from './recording.ts';

/** The classes of tf.layers and of Hayate. They are registered when this module loads, before any program runs. */
const knownClasses = new Set<unknown>(
  Object.values(tf.serialization.SerializationMap.getMap().classNameMap).map(([known]) => known),
);

/** Whether the program has defined the class of this layer or activation. */
export const isCustom = (instance: object) => !knownClasses.has(instance.constructor);

/** Whether running the model runs code of the program. Built-in programs have none, and so need no further traces. */
export function hasCustomCode({ nodes }: LayerTree): boolean {
  return nodes.some(({ layer }) => {
    const { activation } = layer as { activation?: unknown };
    const isOwnActivation = activation instanceof tf.serialization.Serializable && isCustom(activation);
    return isOwnActivation || isCustom(layer);
  });
}

const alternatives: Readonly<Record<string, string>> = {
  CategoryEncoding: 'it reads tensor data on the host; encode categories in data, or use embedding',
  RandomWidth: 'its output shape changes at every step; change the width of images in data',
  Resizing:
    'TensorFlow.js infers the wrong output shape; resize images in data, or use upSampling2d or a pooling layer',
};

/** Throws a {@link GraphError} that lists all unsupported layers of the model, with alternatives. */
export function rejectUnsupportedLayers({ nodes }: LayerTree): void {
  const problems = nodes.flatMap((node) => problemOf(node) ?? namesakeProblem(node.layer, nodes) ?? []);
  if (problems.length > 0) throw new GraphError('unsupported', problems.join('; '));
}

function problemOf({ layer, path, children }: LayerNode): string | undefined {
  const alternative = alternatives[layer.getClassName()];
  if (alternative !== undefined) return `${path} cannot be trained: ${alternative}`;
  if (layer.inboundNodes.some(({ outputShapes }) => outputShapes.flat(2).includes(0)))
    return `${path} has an empty output; make its window smaller, or pad with 'same'`;
  if (layer.stateful && !children.some((child) => child.layer.stateful))
    return `${path} is stateful, but state is not carried between batches; remove stateful: true`;
  const wired = layer.inboundNodes.flatMap((node) => Object.entries(wiredOptions(node)));
  const [option] = wired.find(([, value]) => [value].flat().some((each) => each instanceof tf.SymbolicTensor)) ?? [];
  if (option !== undefined)
    return `${path} gets another layer's output as its option ${option}; make that an input of a custom layer`;
  return undefined;
}

/** An export has only the name of each class, so an app would load the other class in place of the layer's. */
function namesakeProblem(layer: Layer, nodes: readonly LayerNode[]): string | undefined {
  if (!isCustom(layer) || Object.hasOwn(layer.constructor, 'className')) return undefined;
  const name = layer.getClassName();
  const [registered] = tf.serialization.SerializationMap.getMap().classNameMap[name] ?? [];
  const namesakes = nodes.filter((node) => node.layer.getClassName() === name).map((node) => node.layer.constructor);
  if (registered !== undefined && layer instanceof registered) namesakes.push(registered);
  // A function that defines a class returns a new copy of it in each call.
  return namesakes.some((other) => other.name !== layer.constructor.name) ? missingClassName(layer) : undefined;
}

function missingClassName({ constructor: { name } }: object): string {
  return `the class ${name} cannot be saved without a name of its own; add static className = '${name}'`;
}

/** Until the result is disposed, a custom layer without `className` gets advice. TensorFlow.js would crash on it. */
export function requireClassNames(): Disposable {
  return override(tf.layers.Layer.prototype, {
    getClassName(this: Layer) {
      const { className } = this.constructor as { className?: string };
      if (className === undefined) throw new GraphError('unsupported', missingClassName(this));
      return className;
    },
  });
}

/**
 * Throws {@link GraphError} if the program uses trainable weights that the model does not track, because they would
 * never be updated. Examples are a bare `tf.variable`, and the weights of a layer that only a closure holds.
 */
export function rejectUntrackedWeights(recording: Recording): void {
  const { state } = tf.engine() as unknown as { state: { registeredVariables: Record<string, Variable> } };
  const unknown = Object.values(state.registeredVariables)
    .filter(({ trainable, dataId }) => trainable && recording.usesNonWeight(dataId))
    .map(({ name }) => name);
  if (unknown.length === 0) return;
  // An unnamed `tf.variable` gets a numeric name.
  const named = unknown.filter((name) => /\D/.test(name));
  if (named.length === 0) {
    throw new GraphError(
      'unsupported',
      'the program computes with a tf.variable, which would not be trained; make it a weight of a layer, with this.addWeight, or write tf.variable(…, false) if it is not to be trained',
    );
  }
  throw new GraphError(
    'unsupported',
    `the model does not track the weights ${named.join(', ')}, so they would not be trained; keep their layer in a public field of a custom layer, as in this.inner = inner. To freeze them, write inner.trainable = false`,
  );
}

export type Layer = LayersModel['layers'][number];

/** A weight of a layer, with the fields that tf.layers does not declare as public. */
export interface Weight {
  originalName: string;
  val: Variable;
  /** A constraint from `tf.constraints`, which is applied to the weight after each update. */
  constraint: { apply: (weight: Tensor) => Tensor } | null;
}

export const asWeight = (variable: Layer['weights'][number]) => variable as unknown as Weight;

const drawnValues = new WeakSet<object>();

/** Whether the weight still has the random values of its initializer. See {@link noteRandomWeights}. */
export const isRandom = ({ val }: Weight): boolean => drawnValues.has(val.dataId);

/** Until the result is disposed, notes each new weight whose initializer draws random numbers or has a seed. */
export function noteRandomWeights(): Disposable {
  type Initializer = { getConfig?: () => { seed?: unknown } } | undefined;
  type AddWeight = (...settings: [name: string, shape: number[], dtype: string, Initializer]) => Weight;
  const prototype = tf.layers.Layer.prototype as unknown as { addWeight: AddWeight };
  const { addWeight } = prototype;
  return override(prototype, {
    addWeight(...settings) {
      const { random } = Math;
      let draws = 0;
      using _counted = override(Math, { random: () => (draws++, random()) });
      const weight = addWeight.apply(this, settings);
      if (draws > 0 || typeof settings[3]?.getConfig?.().seed === 'number') drawnValues.add(weight.val.dataId);
      return weight;
    },
  });
}
