import assert from 'node:assert/strict';
import type { Tensor } from '../../engine/tf.ts';
import { captureTraining } from '../../graph/capture.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { recomputedNodes } from './recompute.ts';

type Tf = Parameters<TrainingProgram['model']>[0];

/** Whether the backward pass splits a projection again, if `combine` gets the two halves. */
async function splitsAgain(combine: (tf: Tf, first: Tensor, second: Tensor) => Tensor): Promise<boolean> {
  const model: TrainingProgram['model'] = (tf) => {
    class Halves extends tf.layers.Layer {
      static className = 'Halves';
      override computeOutputShape = () => [null, 4, 4];
      override call = (x: Tensor | Tensor[]) => combine(tf, ...(tf.split([x].flat()[0]!, 2, 2) as [Tensor, Tensor]));
    }
    const projection = tf.layers.dense({ inputShape: [4, 4], units: 8, useBias: false });
    return tf.sequential({ layers: [projection, new Halves({})] });
  };
  const optimizer = () => ({ kind: 'sgd', learningRate: 1 }) as const;
  const program: TrainingProgram = { model, loss: 'meanSquaredError', optimizer, data: () => [] };
  const { graph } = await captureTraining({ program, parameters: {}, batchSize: 2, seed: 0, skipsExportCheck: true });
  const split = graph.nodes.find(({ kernel, role }) => kernel === 'SplitV' && role === 'forward')!;
  return recomputedNodes(graph, true).has(split);
}

describe('recomputedNodes', () => {
  it('keeps the input of a gated activation, and no copies of its halves', async () => {
    assert.equal(await splitsAgain((tf, gate, up) => tf.mul(tf.sigmoid(gate), up)), true);
  });

  it('keeps the halves of a product if a matmul reads either of them', async () => {
    assert.equal(await splitsAgain((tf, first, second) => tf.matMul(tf.sigmoid(first), second)), false);
  });
});
