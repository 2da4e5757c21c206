import assert from 'node:assert/strict';
import { modelNamed } from '../../test/bench/models.ts';
import { computeSecondsOf } from '../communication/schedule/predict-step.ts';
import { gpuModelOf } from '../engine/gpu-models.ts';
import { captureTraining } from '../graph/capture.ts';
import type { Graph } from '../graph/graph.ts';
import type { TrainingProgram } from '../program/define.ts';
import { causalAttention } from '../program/layers.ts';
import { loadBuiltin, loadProgram } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { plain } from '../step/testing/small-programs.ts';
import { planTraining } from './build.ts';
import { estimatedTarget } from './plan-target.ts';
import { stepWork } from './step-work.ts';

describe('stepWork', () => {
  for (const fusedAttention of [true, false]) {
    it(`counts 6 N + 12 L H T FLOPs per token of GPT-2, ${fusedAttention ? 'with' : 'without'} fused attention`, async () => {
      const [layers, hiddenSize, sequenceLength, vocabularySize] = [2, 16, 32, 20];
      const program = await loadBuiltin('gpt2');
      const parameters = parseParameters(program, { layers, hiddenSize, heads: 2, sequenceLength, vocabularySize });
      const { graph } = await captureTraining({ program, parameters, batchSize: 4, seed: 1, fusedAttention });
      const matrixElements = 12 * layers * hiddenSize ** 2 + vocabularySize * hiddenSize;
      const perToken = 6 * matrixElements + 12 * layers * hiddenSize * sequenceLength;
      assert.deepEqual(stepWork(graph, undefined, 'float32'), { tokens: 128, modelFlops: 128 * perToken });
    });
  }

  it('counts only the keys in a sliding window', async () => {
    const [length, headSize, window] = [32, 8, 4];
    const flopsWith = async (slidingWindow?: number) => {
      const program: TrainingProgram = {
        model: (tf) => {
          const input = tf.input({ shape: [length, 1, headSize] });
          const projected = tf.layers.dense({ units: headSize }).apply(input) as typeof input;
          const attention = causalAttention(slidingWindow === undefined ? {} : { slidingWindow });
          return tf.model({
            inputs: input,
            outputs: attention.apply([projected, projected, projected]) as typeof input,
          });
        },
        loss: 'meanSquaredError',
        optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
        data: () => [{ x: new Float32Array(length * headSize), y: new Float32Array(length * headSize) }],
      };
      const { graph } = await captureTraining({ program, parameters: {}, batchSize: 1, seed: 1, fusedAttention: true });
      return stepWork(graph, undefined, 'float32').modelFlops;
    };
    assert.equal((await flopsWith()) - (await flopsWith(window)), 12 * length * headSize * (length - window));
  });

  it('counts convolutions, and no tokens in images', async () => {
    const { graph } = await captureTraining({ program: plain, parameters: {}, batchSize: 5, seed: 1 });
    // The first layer needs no gradient of its input.
    const macs = 2 * (4 * 4 * 4 * 9) + 3 * (16 * 3);
    assert.deepEqual(stepWork(graph, undefined, 'float32'), { modelFlops: 2 * 5 * macs });
  });

  it('knows the peak of whole GPUs only', () => {
    const empty = { feeds: [], nodes: [] } as unknown as Graph;
    const names = [
      'NVIDIA H100 80GB HBM3',
      'NVIDIA H100 PCIe',
      'NVIDIA A100-SXM4-40GB',
      'NVIDIA H200 MIG 1g.18gb',
      'NVIDIA L40',
    ];
    const peaks = names.map((name) => stepWork(empty, name, 'bfloat16').peakFlopsPerSecond);
    assert.deepEqual(peaks, [989e12, 756e12, 312e12, undefined, undefined]);
  });
});

describe('the estimated compute time @integration', () => {
  // Measured on an H200; see docs/benchmarks.md.
  for (const [name, batchSize, seconds] of [
    ['gpt2', 8, 0.0179],
    ['vit', 64, 0.0194],
  ] as const)
    it(`is within 20 % of a measured step of ${name}, and longer on a slower GPU`, async () => {
      const program = await loadProgram(modelNamed(name).source, process.cwd());
      const request = { program, parameters: parseParameters(program, {}), batchSize, seed: 1, recycling: true };
      const on = async (gpu: string) => {
        const target = estimatedTarget({ device: 'gpu', precision: 'bfloat16' }, true, gpuModelOf(gpu));
        return computeSecondsOf((await planTraining({ ...request, singleRank: true }, target)).update.operations);
      };
      const estimated = await on('NVIDIA H200');
      assert.ok(Math.abs(estimated / seconds - 1) < 0.2, String(estimated));
      assert.ok((await on('NVIDIA L4')) > 8 * estimated);
    });
});
