import type { SymbolicTensor, Tensor, Tf } from '../../../worker/engine/tf.ts';
import type { Layer } from '../../../worker/graph/layers.ts';
import type { Batch, TrainingProgram } from '../../../worker/program/define.ts';

/** A program without its optimizer. */
export type Program = Omit<TrainingProgram, 'optimizer'>;
type Values<T> = (sample: number) => T;
type Metrics = NonNullable<NonNullable<Program['validation']>['metrics']>;

export const range = (count: number, from = 0): number[] => Array.from({ length: count }, (_, at) => from + at);
const fraction = (sample: number, at: number) => (Math.abs(Math.sin(1 + 91 * sample + 7 * at)) * 1e4) % 1;

export const reals = (size: number) => (sample: number) => Float32Array.from(range(size), (at) => fraction(sample, at));
export const classes = (count: number) => (sample: number) => Int32Array.of(sample % count);
export const parity = (sample: number) => Float32Array.of(sample % 2);
export const oneHot = (count: number) => (sample: number) =>
  Float32Array.from(range(count), (at) => Number(at === sample % count));
/** Up to two of the last tokens are padding. */
export const tokens = (length: number, vocabulary: number) => (sample: number) =>
  Int32Array.from(range(length), (at) =>
    at < length - (sample % 3) ? 1 + fraction(sample, at) * (vocabulary - 1) : 0,
  );

/** Training and validation data without a common sample. */
export function samples(x: Values<Batch['x']>, y: Values<NonNullable<Batch['y']>>, metrics: Metrics = []) {
  const from = (first: number, numSamples: number) => () => ({
    numSamples,
    getItem: (at: number) => ({ x: x(first + at), y: y(first + at) }),
  });
  return { data: from(0, 24), validation: { data: from(100, 8), metrics } };
}

export const only = (inputs: unknown): Tensor => [inputs].flat()[0] as Tensor;
export const through = (x: SymbolicTensor | SymbolicTensor[], ...layers: Layer[]): SymbolicTensor =>
  layers.reduce((y, layer) => layer.apply(y) as SymbolicTensor, x) as SymbolicTensor;

export const stack = (shape: number[], layersOf: (tf: Tf) => Layer[]) => (tf: Tf) => {
  const input = tf.input({ shape });
  return tf.model({ inputs: input, outputs: through(input, ...layersOf(tf)) });
};

/** A perceptron with four inputs. */
export const perceptron = (units: number, activation: 'linear' | 'sigmoid' | 'softmax' = 'linear') =>
  stack([4], ({ layers }) => [layers.dense({ units: 5, activation: 'tanh' }), layers.dense({ units, activation })]);
