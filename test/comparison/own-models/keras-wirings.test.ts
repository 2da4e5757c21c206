import { execFileSync } from 'node:child_process';
import path from 'node:path';
import { captureBackend } from '../../../worker/engine/capture/capture-backend.ts';
import { layerTree } from '../../../worker/layers/layer-tree.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { assertClose, learningRate, steps, trainOwn } from './own-model.ts';
import { batch, drawWiring, modelOf, type Step } from './wirings.ts';

function initialWeights(wiring: Step[]) {
  const { members } = layerTree(modelOf(wiring));
  return Object.fromEntries(
    members.map(({ layer, weights }) => [layer.name, weights.map(({ variable }) => [...variable.read().dataSync()])]),
  );
}

describe('Random wirings with masks @long', () => {
  it('train and predict as in Keras 3', async () => {
    await captureBackend();
    const wirings = Array.from({ length: 60 }, (_, seed) => drawWiring(seed));
    const cases = wirings.map((wiring) => ({ wiring, weights: initialWeights(wiring) }));
    const asLists = (_: string, value: unknown) => (ArrayBuffer.isView(value) ? [...(value as Int32Array)] : value);
    const input = JSON.stringify({ ...batch, cases, steps, learningRate }, asLists);
    const script = path.join(import.meta.dirname, 'keras_wirings.py');
    const expected = JSON.parse(execFileSync(transformersPython(), [script], { input, encoding: 'utf8' }));
    for (const [at, wiring] of wirings.entries()) {
      const { losses, predictions } = await trainOwn(() => modelOf(wiring), batch);
      assertClose(losses, expected[at].losses, `the losses of ${JSON.stringify(wiring)}`, 1e-4);
      assertClose(predictions, expected[at].predictions, `the predictions of ${JSON.stringify(wiring)}`, 1e-4);
    }
  });
});
