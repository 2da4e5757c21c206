import { tf } from '../engine/tf.ts';
import type { LayerTree } from '../layers/layer-tree.ts';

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
