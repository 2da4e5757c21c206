import type { LayersModel } from '../engine/tf.ts';

/** Turns a model's own dropout off, as TRL does for models that compare two answers. */
export async function turnOffDropout(models: readonly LayersModel[]): Promise<void> {
  // The data threads load this module too, and would start more slowly if it imported TensorFlow.js.
  const { layerTree } = await import('../layers/layer-tree.ts');
  for (const { layer } of models.flatMap((model) => layerTree(model).nodes))
    if (layer.getClassName() === 'Dropout') Object.assign(layer, { rate: 0 });
}
