import { generator } from '../../../worker/engine/random.ts';
import { type LayersModel, type SymbolicTensor, tf } from '../../../worker/engine/tf.ts';
import { batchSize, chain, filled, waves } from './own-model.ts';

export const length = 4;
const units = 3;

/** One call of a layer. keras_wirings.py builds the same kinds. Inputs are the names of earlier steps. */
export interface Step {
  name: string;
  kind: keyof typeof builders;
  inputs: string[];
}

type Builder = (name: string, ...inputs: SymbolicTensor[]) => SymbolicTensor;
const recurrent = { units, recurrentActivation: 'sigmoid' } as const;
const embedding = (name: string) => tf.layers.embedding({ name, inputDim: 6, outputDim: units, maskZero: true });

function nested(name: string, x: SymbolicTensor, build: (inputs: SymbolicTensor) => SymbolicTensor) {
  const inputs = tf.input({ shape: x.shape.slice(1), dtype: x.dtype });
  return chain(x, tf.model({ name: `${name}_model`, inputs, outputs: build(inputs) }));
}

const builders = {
  embedding: (name, x) => chain(x, embedding(name)),
  nestedEmbedding: (name, x) => nested(name, x, (inputs) => chain(inputs, embedding(name))),
  masking: (name, x) => chain(x, tf.layers.masking({ name })),
  dense: (name, x) => chain(x, tf.layers.dense({ name, units, activation: 'tanh' })),
  eachStep: (name, x) => chain(x, tf.layers.timeDistributed({ name, layer: tf.layers.dense({ units }) })),
  normalization: (name, x) => chain(x, tf.layers.batchNormalization({ name, momentum: 0.5, epsilon: 0.1 })),
  lstm: (name, x) => chain(x, tf.layers.lstm({ name, ...recurrent, returnSequences: true })),
  nestedLstm: (name, x) =>
    nested(name, x, (inputs) => chain(inputs, tf.layers.lstm({ name, ...recurrent, returnSequences: true }))),
  residual: (name, x) => chain([x, chain(x, tf.layers.dense({ name, units }))], tf.layers.add()),
  convolution: (name, x) => chain(x, tf.layers.conv1d({ name, filters: units, kernelSize: 3, padding: 'same' })),
  repeat: (name, x) => chain(x, tf.layers.repeatVector({ name, n: length })),
  lastState: (name, x) => chain(x, tf.layers.lstm({ name, ...recurrent })),
  bothWays: (name, x) =>
    chain(x, tf.layers.bidirectional({ name, layer: tf.layers.lstm(recurrent), mergeMode: 'sum' })),
  eachBothWays: (name, x) => {
    const layer = tf.layers.lstm({ ...recurrent, returnSequences: true });
    return chain(x, tf.layers.bidirectional({ name, layer, mergeMode: 'sum' }));
  },
  decoder: (name, x, state) =>
    tf.layers.simpleRNN({ name, units }).apply(x, { initialState: [state] }) as SymbolicTensor,
  average: (name, x) => chain(x, tf.layers.globalAveragePooling1d({ name })),
  maximum: (name, x) => chain(x, tf.layers.globalMaxPooling1d({ name })),
  flat: (name, x) => chain(x, tf.layers.flatten(), tf.layers.dense({ name, units })),
} satisfies Record<string, Builder>;

const ofSequences = [
  'dense',
  'eachStep',
  'normalization',
  'lstm',
  'nestedLstm',
  'eachBothWays',
  'residual',
  'convolution',
] as const;
const reductions = ['lastState', 'bothWays', 'average', 'maximum', 'flat'] as const;

/** Draws a network over two padded texts and a series, in which every step leads to the output. */
export function drawWiring(seed: number): Step[] {
  const random = generator(seed);
  const pick = <T>(options: readonly T[]) => options[Math.floor(random() * options.length)]!;
  const wiring: Step[] = [];
  const add = (kind: Step['kind'], ...inputs: string[]) => {
    wiring.push({ name: `step${wiring.length}`, kind, inputs });
    return wiring.at(-1)!.name;
  };
  const sequences = [
    add(pick(['embedding', 'nestedEmbedding']), 'question'),
    add(pick(['embedding', 'nestedEmbedding']), 'answer'),
    add(pick(['masking', 'dense']), 'series'),
  ];
  const vectors: string[] = [];
  const reduce = (sequence: string) =>
    vectors.length > 0 && random() < 0.3 ? add('decoder', sequence, pick(vectors)) : add(pick(reductions), sequence);
  for (let count = 0; count < 6; count++) {
    const choice = random();
    if (choice < 0.6) sequences.push(add(pick(ofSequences), pick(sequences)));
    else if (choice < 0.8 || vectors.length === 0) vectors.push(reduce(pick(sequences)));
    else sequences.push(add('repeat', pick(vectors)));
  }
  for (const sequence of sequences.filter((name) => !wiring.some(({ inputs }) => inputs.includes(name))))
    vectors.push(reduce(sequence));
  return wiring;
}

export function modelOf(wiring: readonly Step[]): LayersModel {
  const inputs = [
    tf.input({ name: 'question', shape: [length], dtype: 'int32' }),
    tf.input({ name: 'answer', shape: [length], dtype: 'int32' }),
    tf.input({ name: 'series', shape: [length, units] }),
  ];
  const values = new Map(inputs.map((input) => [input.sourceLayer.name, input]));
  for (const { name, kind, inputs: names } of wiring) {
    const build: Builder = builders[kind];
    values.set(name, build(name, ...names.map((each) => values.get(each)!)));
  }
  const vectors = wiring.map(({ name }) => values.get(name)!).filter(({ rank }) => rank === 2);
  const joined = vectors.length === 1 ? vectors[0]! : chain(vectors, tf.layers.concatenate());
  return filled(tf.model({ inputs, outputs: chain(joined, tf.layers.dense({ name: 'head', units: 1 })) }));
}

/** The question is padded at its end, the answer at its start, and the series in its middle. */
export const batch = {
  x: {
    question: Int32Array.of(1, 2, 3, 4, 5, 1, 0, 0, 2, 0, 0, 0, 3, 3, 4, 0),
    answer: Int32Array.of(0, 0, 0, 4, 0, 1, 2, 3, 5, 5, 1, 2, 0, 0, 3, 1),
    series: waves(batchSize * length * units, 2).map((value, at) => (Math.floor(at / units) % 3 === 1 ? 0 : value)),
  },
  y: waves(batchSize, 1),
};
