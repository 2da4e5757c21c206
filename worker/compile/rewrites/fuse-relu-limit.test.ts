import assert from 'node:assert/strict';
import { tf } from '../../engine/tf.ts';
import { captureTraining } from '../../graph/capture.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { fuseReluLimit } from './fuse-relu-limit.ts';

async function capture(activation: 'relu' | 'relu6') {
  const layers = () => [tf.layers.batchNormalization({ inputShape: [3] }), tf.layers.activation({ activation })];
  const program = { model: () => tf.sequential({ layers: layers() }), loss: 'sparseSoftmaxCrossEntropy' };
  const request = { program: program as unknown as TrainingProgram, parameters: {}, batchSize: 4, seed: 1 };
  return (await captureTraining(request)).graph;
}

describe('fuseReluLimit', () => {
  it('moves the upper mask of ReLU6 into the batch normalization gradient', async () => {
    const backward = fuseReluLimit(await capture('relu6')).nodes.filter(({ role }) => role !== 'forward');
    assert.deepEqual(
      backward.map(({ kernel }) => kernel),
      ['Multiply', 'Reshape', 'Tile', 'SoftmaxCrossEntropyGrad', 'BatchNormTrainingGrad'],
    );
    assert.partialDeepStrictEqual(backward[4], { inputs: { dy: backward[3]!.outputs[0] }, attrs: { limit: 6 } });
  });

  it('does not limit a plain ReLU', async () => {
    assert.ok(fuseReluLimit(await capture('relu')).nodes.every(({ attrs }) => attrs['limit'] === undefined));
  });
});
