import assert from 'node:assert/strict';
import { elementsOf } from '../../engine/tensor.ts';
import { captureTraining } from '../../graph/capture.ts';
import type { Node } from '../../graph/graph.ts';
import { fromConfig } from '../../models/hugging-face/build-model.ts';
import { defineTraining } from '../../program/define.ts';
import { skipPadding } from './skip-padding.ts';

const tokens = 16;

/** Returns the sizes of the weights in the matmuls that skip padding, for a BERT with one layer and `rows` rows. */
async function skippingMatMuls(rows: number, packedShape?: { samples: number; length: number }) {
  const sizes = { vocab_size: 8, hidden_size: 4, intermediate_size: 6, num_attention_heads: 2, num_hidden_layers: 1 };
  const { build } = fromConfig({ model_type: 'bert', ...sizes });
  const program = defineTraining({
    model: (tf) => build(tf, { sequenceLength: 8, labels: ['a', 'b', 'c'], attentionDropout: 0 }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
    data: () => assert.fail('tracing reads no data'),
  });
  const request = { program, parameters: {}, batchSize: rows, seed: 0, fusedAttention: true, packedShape };
  const { nodes, values } = skipPadding((await captureTraining(request)).graph);
  const weightOf = ({ inputs, outputs, attrs }: Node) => (attrs['transposeA'] ? outputs[0] : inputs['b']) as number;
  const skipping = nodes.filter(({ inputs }) => 'usedRows' in inputs);
  return skipping.map((node) => elementsOf(values[weightOf(node)]!.shape)).sort((a, b) => a - b);
}

// step/passes.test.ts compares the results with those of padded rows.
describe('skipPadding', () => {
  const packedShape = { samples: 2, length: tokens / 2 };

  it("reaches the attention's projections and both their gradients, but nothing that runs on class tokens", async () => {
    const output = 4 * 4;
    const queryKeyValue = 3 * output;
    const expected = [output, queryKeyValue].flatMap((size) => [size, size, size]);
    assert.deepEqual(await skippingMatMuls(5, packedShape), expected);
  });

  it('does not mistake the rows of the head for tokens if they are as many', async () => {
    assert.deepEqual(await skippingMatMuls(tokens, packedShape), []);
  });

  it('leaves padded rows alone', async () => {
    assert.deepEqual(await skippingMatMuls(2), []);
  });
});
