import assert from 'node:assert/strict';
import { type SymbolicTensor, type Tensor, tf } from '../../../worker/engine/tf.ts';
import type { Layer } from '../../../worker/graph/layers.ts';
import {
  assertClose,
  assertPredictsAsValidated,
  batchSize,
  chain,
  filled,
  first,
  inputsOf,
  trainOwn,
  waves,
} from './own-model.ts';

const ids = Int32Array.of(1, 2, 3, 4, 5, 1, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0);
const texts = { x: ids, y: waves(batchSize) };
const rows = { x: waves(4 * batchSize), y: waves(batchSize, 1) };
const embedding = (more = {}) =>
  tf.layers.embedding({ name: 'table', inputDim: 6, outputDim: 3, maskZero: true, ...more });
const lstm = (name: string, more = {}) => tf.layers.lstm({ name, units: 3, ...more });
const head = () => tf.layers.dense({ name: 'head', units: 1 });

function modelOf(shape: number[], wire: (inputs: SymbolicTensor) => SymbolicTensor) {
  const inputs = tf.input({ shape });
  return filled(tf.model({ inputs, outputs: wire(inputs) }));
}

type ByHand = (call: (name: string, x: Tensor, options?: object) => Tensor, x: Tensor) => Tensor;

/** Compares the first loss and the export with a copy of the model whose layers are called one by one. */
async function assertAsByHand(
  build: () => ReturnType<typeof modelOf>,
  batch: typeof texts | typeof rows,
  byHand: ByHand,
) {
  const run = await trainOwn(build, batch);
  const copy = build();
  const call = (name: string, x: Tensor, options = {}) => copy.getLayer(name).call(x, options) as Tensor;
  const predictions = tf.reshape(call('head', byHand(call, inputsOf(copy, batch)[0]!)), [-1]);
  assertClose([run.losses[0]!], tf.losses.meanSquaredError(batch.y, predictions).dataSync(), 'the losses');
  assertPredictsAsValidated(run, batch);
  return run;
}

describe('The mask of a layer', () => {
  it('ends at a layer that does not pass it on', async () => {
    const layers = () => [
      embedding(),
      lstm('one'),
      tf.layers.repeatVector({ name: 'repeat', n: 4 }),
      lstm('two'),
      head(),
    ];
    await assertAsByHand(
      () => modelOf([4], (x) => chain(x, ...layers())),
      texts,
      (call, x) => call('two', call('repeat', call('one', call('table', x), { mask: tf.notEqual(x, 0) }))),
    );
  });

  it('leaves a nested model', async () => {
    const lookup = () => tf.sequential({ name: 'lookup', layers: [embedding({ inputLength: 4 })] });
    await assertAsByHand(
      () => modelOf([4], (x) => chain(x, lookup(), lstm('one'), head())),
      texts,
      (call, x) => call('one', first(call('lookup', x)), { mask: tf.notEqual(x, 0) }),
    );
  });

  it('keeps padding out of an average, and an empty row pools to 0', async () => {
    await assertAsByHand(
      () => modelOf([4], (x) => chain(x, embedding(), tf.layers.globalAveragePooling1d({}), head())),
      texts,
      (call, x) => {
        const means = [4, 2, 1].map((length, row) => tf.mean(tf.slice(call('table', x), [row, 0], [1, length]), 1));
        return tf.concat([...means, tf.zeros([1, 3])]);
      },
    );
  });

  for (const isNested of [false, true])
    it(`gives zeros at the hidden steps of bidirectional${isNested ? ' in a nested model' : ''}`, async () => {
      const bothWays = (more: object) =>
        tf.layers.bidirectional({ layer: lstm('one', { returnSequences: true }), ...more });
      const encoder = () =>
        isNested
          ? tf.sequential({ name: 'encoder', layers: [bothWays({ inputShape: [4, 3] })] })
          : bothWays({ name: 'encoder' });
      const run = await assertAsByHand(
        () => modelOf([4], (x) => chain(x, embedding(), encoder(), tf.layers.globalMaxPooling1d({}), head())),
        texts,
        (call, x) => {
          // Each row is encoded without its padding, and is padded with zeros afterwards.
          const pooled = [4, 2, 1].map((length, row) => {
            const words = tf.slice(call('table', x), [row, 0], [1, length]);
            const steps = first(call('encoder', words));
            return tf.max(tf.concat([steps, tf.zeros([1, 4 - length, 6])], 1), 1);
          });
          return tf.concat([...pooled, tf.zeros([1, 6])]);
        },
      );
      assert.ok(run.needsHayate);
    });

  it('gives the export the same hidden steps of a bidirectional that was cut from a model with pooling', async () => {
    const tagger = (x: SymbolicTensor) => {
      const bothWays = tf.layers.bidirectional({ layer: lstm('one', { returnSequences: true }) });
      const steps = chain(x, embedding(), bothWays);
      chain(steps, tf.layers.globalMaxPooling1d({}));
      return chain(steps, head());
    };
    const tagged = { x: ids, y: waves(ids.length) };
    // Unlike a built-in loss, this one counts the hidden steps.
    const loss = (_tf: unknown, y: Tensor, scores: Tensor) =>
      tf.losses.meanSquaredError(tf.reshape(y, scores.shape), scores);
    const run = await trainOwn(() => modelOf([4], tagger), tagged, { loss: loss as never });
    assertPredictsAsValidated(run, tagged);
    assert.equal(run.needsHayate, false);
  });

  it('is joined with the steps of a sequence that has no mask', async () => {
    const joined = (x: SymbolicTensor) => [
      chain(x, embedding({ name: 'prefix', maskZero: false })),
      chain(x, embedding()),
    ];
    const run = await assertAsByHand(
      () => modelOf([4], (x) => chain(joined(x), tf.layers.concatenate({ axis: 1 }), lstm('one'), head())),
      texts,
      (call, x) => {
        const mask = tf.concat([tf.ones([batchSize, 4], 'bool'), tf.notEqual(x, 0)], 1);
        return call('one', tf.concat([call('prefix', x), call('table', x)], 1), { mask });
      },
    );
    assert.ok(run.needsHayate);
  });

  it('keeps padding out of a softmax over positions', async () => {
    const layers = () => [embedding(), tf.layers.softmax({ axis: [1, 2] as never }), tf.layers.flatten(), head()];
    const batch = { ...texts, x: ids.with(12, 3) };
    await assertAsByHand(
      () => modelOf([4], (x) => chain(x, ...layers())),
      batch,
      (call, x) => {
        const scores = tf.mul(tf.exp(call('table', x)), tf.expandDims(tf.cast(tf.notEqual(x, 0), 'float32'), 2));
        return tf.reshape(tf.div(scores, tf.sum(scores, [1, 2], true)), [batchSize, -1]);
      },
    );
  });

  it('is split into the steps of timeDistributed', async () => {
    const sentences = () => tf.layers.timeDistributed({ name: 'sentences', layer: lstm('words') });
    const run = await trainOwn(
      () => modelOf([2, 2], (x) => chain(x, embedding(), sentences(), lstm('one'), head())),
      texts,
    );
    assertPredictsAsValidated(run, texts);
    const table = run.exported.getLayer('table');
    const [values] = table.getWeights() as [Tensor];
    table.setWeights([tf.concat([tf.tensor([[9, 9, 9]]), tf.slice(values, 1)])]);
    assertClose((run.exported.predict(inputsOf(run.exported, texts)) as Tensor).dataSync(), run.predictions);
  });

  const masks: Record<string, () => Tensor | null> = {
    'its own': () => tf.tile([[1, 0, 1, 0]], [batchSize, 1]),
    null: () => null,
  };
  for (const [given, mask] of Object.entries(masks)) {
    it(`gives way to ${given} mask from a custom layer`, async () => {
      class Reader extends tf.layers.Layer {
        static className = 'Reader';
        inner = lstm('inner');
        override build(shape: number[]) {
          this.inner.build(shape);
          this.inner.built = true;
        }
        override computeOutputShape = () => [null, 3];
        override call(inputs: unknown) {
          return this.inner.apply(first(inputs), { mask: mask() }) as Tensor;
        }
      }
      tf.serialization.registerClass(Reader);
      await assertAsByHand(
        () => modelOf([4], (x) => chain(x, embedding(), new Reader({ name: 'reader' }), head())),
        texts,
        (call, x) => call('reader', call('table', x)),
      );
    });
  }
});

describe('An initial state', () => {
  it('reaches only its own layer', async () => {
    const wire = (x: SymbolicTensor) => {
      const sequence = chain(x, tf.layers.reshape({ name: 'steps', targetShape: [4, 1] }));
      const [, ...initialState] = lstm('encoder', { returnState: true }).apply(sequence) as SymbolicTensor[];
      const decoded = lstm('decoder', { returnSequences: true }).apply(sequence, { initialState }) as SymbolicTensor;
      return chain(decoded, lstm('second'), head());
    };
    await assertAsByHand(
      () => modelOf([4], wire),
      rows,
      (call, x) => {
        const initialState = (call('encoder', call('steps', x)) as unknown as Tensor[]).slice(1);
        return call('second', call('decoder', call('steps', x), { initialState }));
      },
    );
  });
});

describe('The training flag', () => {
  const normalization = () => tf.layers.batchNormalization({ inputShape: [4], momentum: 0.5 });

  it('is as it was wired, for each use of a model, whose weights still train', async () => {
    const wire = (x: SymbolicTensor) => {
      const base = tf.sequential({ name: 'base', layers: [normalization()] });
      const uses = [base.apply(x, { training: false }) as SymbolicTensor, chain(x, base)];
      return chain(uses, tf.layers.concatenate(), head());
    };
    await assertAsByHand(
      () => modelOf([4], wire),
      rows,
      // The executor runs the last input of a layer first.
      (call, x) => tf.concat([true, false].map((training) => first(call('base', x, { training }))).reverse(), 1),
    );
    const fixed = (x: SymbolicTensor) => chain(normalization().apply(x, { training: false }) as SymbolicTensor, head());
    const { weights } = await trainOwn(() => modelOf([4], fixed), rows);
    const initial = modelOf([4], fixed).weights.map((weight) => [...weight.read().dataSync()]);
    assert.notDeepEqual(weights.slice(0, 4), initial[0]);
    assert.deepEqual(weights.slice(8, 16), initial.slice(-2).flat());
  });

  it('is as a custom layer passes it', async () => {
    class Off extends tf.layers.Layer {
      static className = 'Off';
      inner = tf.layers.dropout({ rate: 0.5 });
      override call(inputs: unknown) {
        return this.inner.apply(first(inputs), { training: false }) as Tensor;
      }
    }
    tf.serialization.registerClass(Off);
    await assertAsByHand(
      () => modelOf([4], (x) => chain(x, new Off({}), head())),
      rows,
      (_, x) => x,
    );
  });
});

describe('A layer that cannot be trained', () => {
  it('is refused inside a wrapper too, with its path', async () => {
    const stateful = tf.sequential({
      name: 'inner',
      layers: [lstm('memory', { stateful: true, batchInputShape: [4, 2, 1] })],
    });
    const layers: Layer[] = [
      tf.layers.reshape({ targetShape: [2, 2, 1] }),
      tf.layers.timeDistributed({ name: 'outer', layer: stateful }),
    ];
    await assert.rejects(
      trainOwn(() => modelOf([4], (x) => chain(x, ...layers)), rows),
      /^GraphError: outer\/inner\/memory is stateful/,
    );
  });

  it('is refused if it is wired with the output of another layer as an option', async () => {
    const wire = (x: SymbolicTensor) => lstm('one').apply(chain(x, embedding()), { mask: x }) as SymbolicTensor;
    await assert.rejects(
      trainOwn(() => modelOf([4], wire), texts),
      /one gets another layer's output as its option mask/,
    );
  });
});
