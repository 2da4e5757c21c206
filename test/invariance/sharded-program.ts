import type { OptimizerOptions, TrainingProgram } from '../../worker/program/define.ts';

/**
 * Has variables that span several buckets, that do not divide evenly, and that are smaller than the world size, as well
 * as moving averages and a weight constraint. Rank 1's batch of `nanStep` is NaN.
 */
export function shardedProgram(optimizer: OptimizerOptions, nanStep?: number): TrainingProgram {
  return {
    model: (tf) =>
      tf.sequential({
        layers: [
          tf.layers.dense({ inputShape: [13], units: 37, activation: 'tanh' }),
          tf.layers.batchNormalization(),
          tf.layers.dense({ units: 1, kernelConstraint: tf.constraints.maxNorm({ maxValue: 0.9 }) }),
        ],
      }),
    loss: 'meanSquaredError',
    optimizer: () => optimizer,
    *data({ rank, batchSize, startStep }) {
      for (let step = startStep; ; step += 1) {
        const wave = (length: number) => Float32Array.from({ length }, (_, at) => Math.sin(at * at + 7 * step + rank));
        const x = wave(13 * batchSize);
        yield { x: rank === 1 && step === nanStep ? x.fill(Number.NaN) : x, y: wave(batchSize) };
      }
    },
  };
}
