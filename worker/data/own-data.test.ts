import assert from 'node:assert/strict';
import { setImmediate } from 'node:timers/promises';
import type { Batch, TrainingProgram } from '../program/define.ts';
import type { FeedSpec } from './batch.ts';
import { ProgramData } from './program-data.ts';
import { randomSplit } from './random-split.ts';

type Data = TrainingProgram['data'];
type Tf = Parameters<Data>[0]['tf'];

const batchSize = 4;
const context = { parameters: {}, rank: 0, worldSize: 1, batchSize, seed: 1, startStep: 0, startSample: 0 };
const specs: FeedSpec[] = [{ part: 'x', name: 'x', shape: [batchSize, 2], dtype: 'float32', classes: undefined }];

/** Both values of a sample are its id. */
const sample = (id: number) => Float32Array.of(id, id);
const ids = (from: number, to: number) => Array.from({ length: to - from }, (_, at) => from + at);
const inMemory = (rows: readonly number[]) => ({
  numSamples: rows.length,
  x: Float32Array.from(rows.flatMap((id) => [id, id])),
});
const indexed = (rows: readonly number[]) => ({
  numSamples: rows.length,
  getItem: (at: number) => ({ x: sample(rows[at]!) }),
});
const sorted = (values: readonly number[]) => values.toSorted((a, b) => a - b);

async function idsIn(batches: AsyncIterable<{ feeds: readonly ArrayLike<number>[] }>): Promise<number[]> {
  const found: number[] = [];
  for await (const { feeds } of batches) found.push(...Array.from(feeds[0]!).filter((_, at) => at % 2 === 0));
  return found;
}

/** Opens the data as a worker does, and returns the ids of `steps` training batches and of the validation data. */
async function read(data: Data, validationData?: Data, steps = 8) {
  const program = { data, ...(validationData && { validation: { data: validationData } }) } as TrainingProgram;
  const opened = await ProgramData.open(program, context);
  const { randomnessProblem } = await opened.fingerprint();
  const overlap = await opened.overlap(specs);
  const trained = await idsIn(opened.training(specs, { ...context, steps }));
  return { trained, validated: await idsIn(opened.validationData(specs, context)), randomnessProblem, overlap };
}

describe('A dataset that refills one buffer', () => {
  const buffer = sample(0);
  const refill = (id: number) => buffer.fill(id);
  const getItems: Record<string, (id: number) => Batch | Promise<Batch>> = {
    'in getItem': (id) => ({ x: refill(id) }),
    'in an async getItem': async (id) => ({ x: refill(id) }),
    'in getItem, before it awaits': async (id) => {
      refill(id);
      await setImmediate();
      return { x: buffer };
    },
  };
  for (const [where, getItem] of Object.entries(getItems))
    it(`${where} gives each sample once`, async () => {
      const parts = () => randomSplit({ numSamples: 40, getItem }, [32, 8]);
      const { trained, validated } = await read(
        () => parts()[0],
        () => parts()[1],
      );
      assert.deepEqual(sorted([...trained, ...validated]), ids(0, 40));
    });

  const refilling = (tf: Tf, wrap: (array: Float32Array) => unknown = (array) => array) =>
    tf.data.generator(function* () {
      for (const id of ids(0, 32)) yield { xs: wrap(refill(id)) as Float32Array };
    });
  const streams: Record<string, Data> = {
    'in a generator of tf.data': ({ tf }) => refilling(tf),
    'before a shuffle and a batch': ({ tf }) => refilling(tf).shuffle(32).batch(4),
    'behind tensors': ({ tf }) => refilling(tf, (array) => tf.tensor(array)).batch(4),
    'in map': ({ tf }) =>
      tf.data
        .array(ids(0, 32))
        .map((id) => ({ xs: refill(id) }))
        .batch(4),
  };
  for (const [where, data] of Object.entries(streams))
    it(`${where} gives each sample once`, async () => {
      assert.deepEqual(sorted((await read(data)).trained), ids(0, 32));
    });

  it('does not keep an async getItem with arrays of its own from loading samples concurrently', async () => {
    let pending = 0;
    let mostPending = 0;
    const labels = [Int32Array.of(0), Int32Array.of(1)];
    const getItem = async (id: number) => {
      mostPending = Math.max(mostPending, ++pending);
      await setImmediate();
      pending -= 1;
      return { x: sample(id), y: labels[id % 2]! };
    };
    await read(() => ({ numSamples: 32, getItem }));
    assert.ok(mostPending >= batchSize, `${mostPending} at once`);
  });
});

describe('An async getItem with one array for all targets', () => {
  const withTarget = [...specs, { ...specs[0]!, part: 'y', name: 'y', shape: [batchSize, 1] } as FeedSpec];
  async function train(targetOf: (id: number) => number) {
    const y = Float32Array.of(0);
    const calls = { pending: 0, most: 0 };
    const getItem = async (id: number) => {
      calls.most = Math.max(calls.most, ++calls.pending);
      await Promise.resolve();
      y[0] = targetOf(id);
      await setImmediate();
      calls.pending -= 1;
      return { x: sample(id), y };
    };
    const opened = await ProgramData.open({ data: () => ({ numSamples: 64, getItem }) } as never, context);
    const batches = opened.training(withTarget, { ...context, steps: 16 });
    const targets = new Map<number, number>();
    for await (const { feeds } of batches) feeds[1]!.forEach((target, at) => targets.set(feeds[0]![2 * at]!, target));
    assert.deepEqual(targets, new Map(ids(0, 64).map((id) => [id, targetOf(id)])));
    return calls.most;
  }

  it('loads concurrently while the array is constant', async () => assert.ok((await train(() => 1)) > batchSize));

  it('keeps a rare target, although the next call changes the array back', async () => {
    for (const rare of [5, 20, 41, 63]) await train((id) => Number(id === rare));
  });
});

describe('A resumed batch generator', () => {
  const batchesFrom = function* (next: () => number) {
    for (;;) yield { x: inMemory(ids(0, batchSize).map(next)).x };
  };
  async function resume(data: Data) {
    const progress: unknown[] = [];
    const opened = await ProgramData.open({ data } as TrainingProgram, context, {
      progress: (done) => progress.push(done),
    });
    // The first 12 samples were trained in two steps, with another batch size.
    const trained = await idsIn(opened.training(specs, { ...context, startStep: 2, startSample: 12, steps: 4 }));
    return { trained, hasProgress: progress.length > 0 };
  }
  const counter = (next: number) => () => next++;

  it('skips the trained batches if it ignores its position, and reports that as progress', async () => {
    assert.deepEqual(await resume(() => batchesFrom(counter(0))), { trained: ids(12, 20), hasProgress: true });
  });

  it('is left alone if it reads its position, even if it then begins an epoch', async () => {
    const { trained } = await resume(({ startSample }) => batchesFrom(counter(startSample % 12)));
    assert.deepEqual(trained, ids(0, 8));
  });

  it('is left alone if it reads from a queue', async () => {
    const queue = counter(0);
    assert.deepEqual((await resume(() => batchesFrom(queue))).trained, ids(4, 12));
  });
});

describe('Validation data', () => {
  const assertHeldOut = ({ trained, validated, randomnessProblem, overlap }: Awaited<ReturnType<typeof read>>) => {
    assert.equal(overlap, undefined);
    assert.deepEqual([new Set(trained).size, new Set(validated).size, randomnessProblem], [32, 8, undefined]);
    assert.deepEqual(
      validated.filter((id) => trained.includes(id)),
      [],
    );
  };
  const shuffled = (tf: Tf, rows: number[]) => {
    tf.util.shuffle(rows);
    return rows;
  };

  const assertCounted = ({ trained, validated, overlap }: Awaited<ReturnType<typeof read>>, isLeak: boolean) => {
    const count = validated.filter((id) => trained.includes(id)).length;
    assert.match(overlap!.message, new RegExp(`^${count} of ${validated.length} validation samples also occur`));
    assert.equal(overlap!.isLeak, isLeak);
  };

  it('is not reported for an overlap that the repeats within the training data explain', async () => {
    const draws = (count: number, from: number) =>
      ids(from, from + count).map((at) => Math.floor(1e4 * Math.sin(at) ** 2) % 900);
    const { overlap } = await read(
      () => inMemory(draws(800, 0)),
      () => inMemory(draws(200, 800)),
    );
    assert.equal(overlap, undefined);
  });

  it('is compared with a bounded number of training samples, and takes no batch from a generator', async () => {
    let reads = 0;
    const getItem = (id: number) => ((reads += 1), { x: sample(id) });
    const { overlap } = await read(
      () => ({ numSamples: 1e6, getItem }),
      () => inMemory(ids(0, 8)),
    );
    assert.match(overlap!.message, /^at least 8 of 8 /);
    assert.ok(reads < 2000, `${reads} reads`);
    const queue = ids(0, 64).values();
    const fromQueue = function* () {
      for (;;) yield { x: inMemory(ids(0, 4).map(() => queue.next().value!)).x };
    };
    assert.deepEqual((await read(fromQueue, () => inMemory(ids(90, 98)))).trained, ids(0, 32));
  });

  for (const [kind, datasetOf] of Object.entries({ 'in memory': inMemory, 'with getItem': indexed })) {
    const split = (rowsOf: (tf: Tf) => number[]) =>
      read(
        ({ tf }) => datasetOf(rowsOf(tf).slice(0, 32)),
        ({ tf }) => datasetOf(rowsOf(tf).slice(32)),
      );

    it(`${kind} is refused after a shuffle in place, and held out after a shuffle of a copy`, async () => {
      const allRows = ids(0, 40);
      assertCounted(await split((tf) => shuffled(tf, allRows)), true);
      assertHeldOut(await split((tf) => shuffled(tf, [...allRows])));
    });

    it(`${kind} is refused if only it shuffles a copy, and data shuffles the array in place`, async () => {
      const allRows = ids(0, 40);
      const leaking = await read(
        ({ tf }) => datasetOf(shuffled(tf, allRows).slice(0, 32)),
        ({ tf }) => datasetOf(shuffled(tf, [...allRows]).slice(24)),
      );
      assertCounted(leaking, true);
    });

    it(`${kind} is refused if a shuffle in place happens to give only training samples at first`, async () => {
      const orders = [
        ids(0, 40),
        ids(0, 40).reverse(),
        ids(0, 40).reverse(),
        [...ids(0, 28), ...ids(36, 40), ...ids(28, 36)],
      ];
      assertCounted(await split(() => (Math.random(), orders.shift()!)), true);
    });

    it(`${kind} is counted, but not refused, if only data shuffles`, async () => {
      const data: Data = ({ tf }) => datasetOf(shuffled(tf, ids(0, 40)).slice(0, 32));
      assertCounted(await read(data, () => datasetOf(ids(32, 40))), false);
    });

    it(`${kind} is called once, and may return other samples in each call`, async () => {
      const rests = [ids(32, 40), ids(0, 8)];
      const data: Data = ({ tf }) => datasetOf(shuffled(tf, ids(0, 32)));
      assertHeldOut(await read(data, ({ tf }) => datasetOf(shuffled(tf, rests.shift()!))));
      assert.equal(rests.length, 1);
    });

    it(`${kind} may shuffle the part that data has left over, also if samples repeat`, async () => {
      const allRows = ids(0, 40).map((id) => id % 4);
      const { trained, validated } = await read(
        ({ tf }) => datasetOf(shuffled(tf, allRows).slice(0, 32)),
        ({ tf }) => datasetOf(shuffled(tf, allRows.slice(32))),
      );
      assert.deepEqual(sorted([...trained, ...validated]), sorted(allRows));
    });

    it(`${kind} may shuffle an array of its own in place`, async () => {
      const [training, validation] = [ids(0, 32), ids(32, 40)];
      assertHeldOut(
        await read(
          ({ tf }) => datasetOf(shuffled(tf, training)),
          ({ tf }) => datasetOf(shuffled(tf, validation)),
        ),
      );
    });

    it(`${kind} gets random numbers of its own, if it would generate the training samples again`, async () => {
      const generated = (count: number) => Array.from({ length: count }, () => Math.floor(Math.random() * 2 ** 24));
      assertHeldOut(
        await read(
          () => datasetOf(generated(32)),
          () => datasetOf(generated(8)),
        ),
      );
      const both =
        (count: number): Data =>
        ({ tf }) =>
          datasetOf(shuffled(tf, generated(count)));
      assertHeldOut(await read(both(32), both(8)));
    });

    it(`${kind} may be the training data on purpose`, async () => {
      const trainingPart = (tf: Tf) => datasetOf(shuffled(tf, ids(0, 40)).slice(0, 32));
      const { trained, validated } = await read(
        ({ tf }) => trainingPart(tf),
        ({ tf }) => trainingPart(tf),
      );
      assert.deepEqual(sorted(validated), sorted(trained));
      const noise = () => datasetOf(ids(0, 32).map(() => Math.floor(Math.random() * 2 ** 24)));
      const same = await read(noise, noise);
      assert.deepEqual(sorted(same.validated), sorted(same.trained));
    });

    it(`${kind} keeps its part of a shuffled copy whose samples repeat`, async () => {
      const { trained, validated } = await split((tf) => shuffled(tf, ids(0, 40)).map((id) => id % 4));
      assert.deepEqual(sorted([...trained, ...validated]), sorted(ids(0, 40).map((id) => id % 4)));
    });
  }

  const elements = (tf: Tf) => tf.data.array(ids(0, 40)).map((id) => ({ xs: sample(id) }));
  const splitAfter = (shuffle: (all: ReturnType<typeof elements>) => ReturnType<typeof elements>) =>
    read(
      ({ tf }) => shuffle(elements(tf)).take(32).batch(4),
      ({ tf }) => shuffle(elements(tf)).skip(32).batch(4),
      24,
    );

  it('of tf.data is refused after a shuffle that changes, and held out in every epoch after a fixed one', async () => {
    for (const seed of [undefined, 'a seed'])
      await assert.rejects(
        splitAfter((all) => all.shuffle(40, seed)),
        /shuffle\(bufferSize, 'a seed', false\)/,
      );
    assertHeldOut(await splitAfter((all) => all.shuffle(40, 'a seed', false)));
  });

  it('of tf.data is counted by samples, without changing the order of training', async () => {
    const data: Data = ({ tf }) => elements(tf).take(32).shuffle(32, 'a seed').batch(4);
    const counted = await read(data, ({ tf }) => elements(tf).skip(27).batch(8));
    assertCounted(counted, false);
    assert.deepEqual(counted.trained, (await read(data)).trained);
  });

  it('of tf.data may be split before a shuffle, and the training data may be augmented', async () => {
    const augmented = (tf: Tf) => elements(tf).map(({ xs }) => ({ xs: Float32Array.of(xs[0]!, Math.random()) }));
    assertHeldOut(
      await read(
        ({ tf }) => augmented(tf).take(32).shuffle(32),
        ({ tf }) => elements(tf).skip(32),
        24,
      ),
    );
  });
});

describe("The digests of a generator's first batches", () => {
  const open = (data: Data) => ProgramData.open({ data } as TrainingProgram, context);

  it('cost no batch, although the generator refills one buffer', async () => {
    const opened = await open(function* () {
      const batch = { x: new Float32Array(2 * batchSize) };
      for (let first = 0; ; first += batchSize) {
        batch.x.set(inMemory(ids(first, first + batchSize)).x);
        yield batch;
      }
    });
    assert.equal(new Set(await opened.digestFirstBatches()).size, 4);
    assert.deepEqual(await idsIn(opened.training(specs, { ...context, steps: 6 })), ids(0, 24));
  });

  it('leave an error to the step that reaches it', async () => {
    const data = function* () {
      yield { x: inMemory(ids(0, 4)).x };
      throw new Error('the file has ended');
    };
    const [short, long] = [await open(data), await open(data)];
    for (const opened of [short, long]) assert.equal((await opened.digestFirstBatches()).length, 1);
    assert.deepEqual(await idsIn(short.training(specs, { ...context, steps: 1 })), ids(0, 4));
    await assert.rejects(idsIn(long.training(specs, { ...context, steps: 2 })), /the file has ended/);
  });
});
