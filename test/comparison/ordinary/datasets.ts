import { randomSplit } from 'hayate';
import type { DataTf } from '../../../worker/engine/data-tf.ts';
import { type Program, parity, perceptron, range, reals } from './parts.ts';

type Data = NonNullable<Program['validation']>['data'];

const row = (id: number) => ({ x: reals(4)(id), y: parity(id) });
const indexed = (ids: number[]) => ({ numSamples: ids.length, getItem: (at: number) => row(ids[at]!) });
const inMemory = (ids: number[]) => ({
  numSamples: ids.length,
  x: Float32Array.from(ids.flatMap((id) => [...row(id).x])),
  y: Float32Array.from(ids, (id) => id % 2),
});
const shuffled = (tf: DataTf, ids: number[]) => (tf.util.shuffle(ids), ids);
const random = (count: number) => range(count).map(() => Math.floor(Math.random() * 1e6));
const elements = (tf: DataTf) => tf.data.array(range(60).map((id) => ({ xs: row(id).x, ys: row(id).y })));

const program = (data: Program['data'], validationData: Data): Program => ({
  model: perceptron(1),
  loss: 'mse',
  data,
  validation: { data: validationData },
});
const split = (idsOf: (tf: DataTf) => number[], datasetOf: typeof indexed | typeof inMemory = inMemory) =>
  program(
    ({ tf }) => datasetOf(idsOf(tf).slice(20)),
    ({ tf }) => datasetOf(idsOf(tf).slice(0, 20)),
  );
const heldOut = () => inMemory(range(8, 1000));

const windows = (first: number, numSamples: number) => () => ({
  numSamples,
  getItem: (at: number) => ({
    x: Float32Array.from(range(4, first + at), Math.sin),
    y: Float32Array.of(Math.sin(first + at + 4)),
  }),
});
const xor = () => ({
  numSamples: 4,
  x: Float32Array.of(0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 1, 0, 0, 0, 1, 1),
  y: Float32Array.of(0, 1, 1, 0),
});
const testRows = range(50, 500);
const noTarget = Float32Array.of(0);
const buffer = new Float32Array(4);
const halves = () => randomSplit(inMemory(range(40)), [0.5, 0.5]);

export const datasets: Record<string, Program> = {
  XOR: program(xor, () => xor()),
  'a fixed split': split(() => range(100)),
  'a split of a shuffled copy': split((tf) => shuffled(tf, range(100))),
  'a split of a shuffled copy, with getItem': split((tf) => shuffled(tf, range(100)), indexed),
  'a split with a few duplicates': split((tf) =>
    shuffled(
      tf,
      range(100).map((id) => id % 96),
    ),
  ),
  'a split with many duplicates': split((tf) =>
    shuffled(
      tf,
      range(100).map((id) => id % 30),
    ),
  ),
  randomSplit: program(
    () => halves()[0],
    () => halves()[1],
  ),
  'a fold of five': program(
    ({ tf }) => inMemory(shuffled(tf, range(100)).filter((_, at) => at % 5 !== 2)),
    ({ tf }) => inMemory(shuffled(tf, range(100)).filter((_, at) => at % 5 === 2)),
  ),
  'a bootstrap sample': program(() => inMemory(random(60).map((id) => id % 60)), heldOut),
  'a sample of the test rows': program(
    ({ tf }) => inMemory(shuffled(tf, range(50))),
    ({ tf }) => inMemory(shuffled(tf, testRows).slice(0, 20)),
  ),
  'a random part of the training data as validation': program(
    ({ tf }) => inMemory(shuffled(tf, range(50))),
    ({ tf }) => inMemory(shuffled(tf, range(50)).slice(0, 20)),
  ),
  'synthetic samples': program(
    () => inMemory(random(80)),
    () => inMemory(random(20)),
  ),
  'synthetic samples, class by class': program(
    () => inMemory([...random(40), ...random(40).map((id) => -id)]),
    () => inMemory([...random(10), ...random(10).map((id) => -id)]),
  ),
  'more synthetic samples for validation than for training': program(
    () => indexed(random(20)),
    () => indexed(random(80)),
  ),
  'windows of a series': program(windows(0, 40), windows(40, 10)),
  mixup: program(
    () => ({
      numSamples: 40,
      getItem(at, next) {
        const [own, other, share] = [row(at), row(Math.floor(40 * next())), next()];
        const mix = (part: 'x' | 'y') =>
          own[part].map((value, place) => share * value + (1 - share) * other[part][place]!);
        return { x: mix('x'), y: mix('y') };
      },
    }),
    heldOut,
  ),
  'sample weights': program(() => ({ ...inMemory(range(20)), sampleWeight: reals(20)(0) }), heldOut),
  'an async getItem with a constant target': program(
    () => ({ numSamples: 40, getItem: async (at) => ({ x: await Promise.resolve(row(at).x), y: noTarget }) }),
    heldOut,
  ),
  'a refilled buffer': program(
    () => ({ numSamples: 40, getItem: (at) => ({ x: buffer.fill(at), y: parity(at) }) }),
    heldOut,
  ),
  'a batch generator': program(function* ({ batchSize }) {
    for (;;) yield { x: inMemory(random(batchSize)).x, y: new Float32Array(batchSize) };
  }, heldOut),
  'tf.data, split before its shuffle': program(
    ({ tf }) => elements(tf).skip(12).shuffle(48).batch(8),
    ({ tf }) => elements(tf).take(12).batch(8),
  ),
};
