import { override } from '../../engine/override.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import type { LayerTree } from '../../layers/layer-tree.ts';

type Penalty = () => Tensor;

/**
 * Adds each layer's regularization penalties to `loss` exactly once. TensorFlow.js omits the penalties of recurrent
 * layers, and counts the penalties of a shared layer repeatedly.
 * @param added the terms of {@link collectAddedLosses}
 */
export function regularized({ nodes }: LayerTree, loss: Tensor, added: readonly Tensor[] = []): Tensor {
  const layers = new Set(nodes.map(({ layer }) => layer as unknown as { _losses: Penalty[] }));
  const withPenalties = [...layers]
    .flatMap(({ _losses: penalties }) => penalties)
    .reduce((total, penalty) => tf.add(total, penalty()), loss);
  return added.reduce((total, term) => tf.add(total, term), withPenalties);
}

/**
 * Runs a model, and collects what its layers pass to `addLoss` meanwhile. Each term is computed at once, because the
 * model disposes the tensors that it depends on. As in Keras, a term with several values is summed.
 */
export function collectAddedLosses<T>(run: () => T): { result: T; addedLosses: Tensor[] } {
  const addedLosses: Tensor[] = [];
  const addLoss = (given: Penalty | Tensor | (Penalty | Tensor)[]) => {
    for (const term of [given].flat()) addedLosses.push(tf.keep(tf.sum(typeof term === 'function' ? term() : term)));
  };
  using _collecting = override(tf.layers.Layer.prototype, { addLoss });
  return { result: run(), addedLosses };
}
