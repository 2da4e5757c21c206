import { layers, type loadLayersModel } from '@tensorflow/tfjs-layers';
import { layerTree } from '../../layers/layer-tree.ts';
import { override } from '../override.ts';

/** Whether TensorFlow.js has generated the name, as in `dense_Dense7`, `sequential_2` or `model1`. */
function hasGeneratedName(layer: layers.Layer): boolean {
  const stem = layer.name.replace(/\d+$/, '');
  return stem !== layer.name && (stem.endsWith(`_${layer.getClassName()}`) || /^(sequential_|model)$/.test(stem));
}

/**
 * TensorFlow.js numbers unnamed layers per process, so a new layer often gets the name of a layer that `tf` has loaded.
 * Until the result is disposed, such a layer gets the prefix `new_` when it is first connected.
 */
export function avoidLoadedNames(tf: { loadLayersModel: typeof loadLayersModel }): Disposable {
  const loadedNames = new Set<string>();
  const connected = new WeakSet<layers.Layer>();
  const { loadLayersModel: load } = tf;
  const prototype: { apply: layers.Layer['apply'] } = layers.Layer.prototype;
  const { apply } = prototype;
  let loadsInProgress = 0;

  const overrides = new DisposableStack();
  overrides.use(
    override(tf, {
      async loadLayersModel(...source) {
        loadsInProgress++;
        const model = await load(...source).finally(() => loadsInProgress--);
        for (const { layer } of layerTree(model).nodes) {
          loadedNames.add(layer.name);
          connected.add(layer);
        }
        return model;
      },
    }),
  );
  overrides.use(
    override(prototype, {
      apply(this: layers.Layer, ...call) {
        if (loadsInProgress === 0 && !connected.has(this) && hasGeneratedName(this))
          while (loadedNames.has(this.name)) this.name = `new_${this.name}`;
        connected.add(this);
        return apply.apply(this, call);
      },
    }),
  );
  return overrides;
}
