import assert from 'node:assert/strict';
import { readFileSync, truncateSync } from 'node:fs';
import type { TrainingProgram } from '../../program/define.ts';
import { DataThread } from '../data-thread.ts';
import { ProgramData } from '../program-data.ts';
import { createScope, withScope } from '../scope.ts';
import { DataServer } from '../testing/data-server.ts';
import { fixture, pairSpecs, tarOf } from '../testing/shards.ts';
import { parquetDataset } from './parquet-dataset.ts';
import { ShardedDataset } from './sharded-dataset.ts';
import { webDataset } from './web-dataset.ts';

const range = (length: number) => Array.from({ length }, (_, at) => at);
const map = (sample: { id?: number; cls: number }, random: () => number) => ({
  x: Float32Array.of(sample.id ?? sample.cls, random()),
});
const defaults = { rank: 0, worldSize: 1, batchSize: 4, seed: 1, startStep: 0, startSample: 0, maxSkippedSamples: 0 };

/** Reads `steps` training batches, or else the validation set. */
async function read(data: TrainingProgram['data'], options: Partial<typeof defaults> & { steps?: number } = {}) {
  const { steps, maxSkippedSamples, ...shard } = { ...defaults, ...options };
  const warnings: string[] = [];
  const program = { data, validation: { data }, maxSkippedSamples } as TrainingProgram;
  const source = await ProgramData.open(program, { ...shard, parameters: {} }, { warn: (text) => warnings.push(text) });
  const specs = pairSpecs(shard.batchSize);
  const values: number[] = [];
  for await (const { feeds } of steps
    ? source.training(specs, { ...shard, steps })
    : source.validationData(specs, shard))
    values.push(...(feeds[0] ?? []));
  const samples = range(values.length / 2).map((at) => `${values[2 * at]} ${values[2 * at + 1]}`);
  return { samples, ids: values.filter((_, at) => at % 2 === 0), warnings };
}

describe('Sharded datasets', function () {
  this.timeout(60_000);
  let server: DataServer;
  beforeEach(async () => {
    server = await DataServer.start();
  });
  afterEach(() => server.close());

  /** Each sample takes 1024 bytes, and its label is its index. */
  async function writeShards(...counts: number[]): Promise<void> {
    let next = 0;
    for (const [at, count] of counts.entries())
      server.write(`0${at}.tar`, await tarOf(Object.fromEntries(range(count).map(() => [`${next}.cls`, `${next++}`]))));
  }
  const shards = () => webDataset(server.directory, { map });

  for (const [name, data] of Object.entries({
    tar: shards,
    Parquet: () => parquetDataset(fixture('zstd.parquet'), { map }),
  }))
    it(`gives 1 and 8 ranks the same samples and augmentation from three uneven ${name} shards`, async () => {
      await writeShards(23, 0, 1);
      const onRanks = (options: object) =>
        Promise.all(range(8).map((rank) => read(data, { rank, worldSize: 8, ...options })));
      const single = await read(data, { batchSize: 16, steps: 3 });
      const resumed = await onRanks({ batchSize: 2, startSample: 16, steps: 1 });
      assert.deepEqual(resumed.flatMap(({ samples }) => samples).sort(), single.samples.slice(16, 32).sort());
      assert.deepEqual(
        (await onRanks({})).flatMap(({ ids }) => ids),
        range(24),
      );
    });

  it("downloads only a rank's share, and only the rest of the epoch when resuming", async () => {
    await writeShards(...range(8).map(() => 64));
    await webDataset(server.path('*.tar'), { map, index: server.path('index.json') });
    const data = () => webDataset(server.url('{00..07}.tar'), { map, index: server.url('index.json') });
    for (const [startSample, steps] of [
      [0, 32],
      [480, 2],
    ] as const) {
      server.sentBytes = 0;
      const { ids } = await read(data, { rank: 1, worldSize: 4, startSample, steps });
      assert.equal(new Set(ids).size, 4 * steps);
      assert.ok(server.sentBytes <= 1024 * (ids.length + 8), `${server.sentBytes} bytes for ${ids.length} samples`);
    }
  });

  it("groups and decodes the entries that Python's tarfile writes", async () => {
    const seen: unknown[] = [];
    const data = await webDataset(fixture('pax.tar'), { map: (sample) => ({ x: Int32Array.of(seen.push(sample)) }) });
    for (const index of range(data.numSamples)) await data.getItem(index, Math.random);
    assert.deepEqual(
      seen,
      ['v1.0/a', 'b'.repeat(120)].map((key) => ({ __key__: key, cls: 7, 'meta.json': [1], txt: '' })),
    );
  });

  it('names corrupt samples, skips them up to the limit, and summarizes ignored entries', async () => {
    server.write(
      'a.tar',
      await tarOf({ '0.cls': '0', '1.cls': 'cat', '2.txt': '', README: '', '._3.cls': '', '3.cls': '3' }),
    );
    await assert.rejects(read(shards), /a\.tar \(1 at byte 1024\): cls is not an integer/);
    await assert.rejects(read(shards, { maxSkippedSamples: 1 }), /2\.cls is missing.*which is 1/);
    const { ids, warnings } = await read(shards, { maxSkippedSamples: 2 });
    assert.deepEqual(ids, [0, 3]);
    assert.equal(warnings.filter((text) => text.startsWith('ignored 2 tar entries')).length, 1);
    const training = await read(shards, { maxSkippedSamples: 2, steps: 3 });
    assert.deepEqual([training.ids.length, new Set(training.ids)], [12, new Set([0, 3])]);
  });

  it('reports a tar file that is truncated anywhere', async () => {
    for (const bytes of [2560, 2600, 3072, 3100]) {
      await writeShards(5);
      truncateSync(server.path('00.tar'), bytes);
      await assert.rejects(read(shards), /00\.tar \(byte 2048\): the shard is truncated/);
      assert.deepEqual((await read(shards, { maxSkippedSamples: 1 })).ids, [0, 1]);
    }
    server.write('00.tar', 'not a tar file'.repeat(200_000));
    await assert.rejects(read(shards), /00\.tar \(byte 0\)/);
  });

  it('warns and continues if the index cannot be saved', async () => {
    await writeShards(3);
    const { ids, warnings } = await read(() => webDataset(server.directory, { map, index: '/proc/index.json' }));
    assert.deepEqual(ids, range(3));
    assert.match(warnings.join(), /cannot save the index/);
  });

  it('reads a shard that was repaired after it was indexed', async () => {
    const data = () => webDataset(server.path('*.tar'), { map, index: server.path('index.json') });
    await writeShards(5, 2);
    truncateSync(server.path('00.tar'), 2600);
    await assert.rejects(read(data), /the shard is truncated.*repair/);
    await writeShards(5, 2);
    assert.deepEqual((await read(data)).ids, range(7));
  });

  it('replaces the samples of a corrupt block without reading a block for each', async () => {
    let reads = 0;
    const blocks = range(8).map((block) => ({
      file: 'rows',
      first: 100 * block,
      numSamples: 100,
      sizeBytes: 1,
      read: async () => {
        reads += 1;
        if (block === 3) throw new Error('corrupt');
        return (offset: number) => ({ file: 'rows', position: '', value: { id: 100 * block + offset } });
      },
    }));
    const data = () => new ShardedDataset(blocks, map);
    const epoch = { steps: 100, maxSkippedSamples: 100 };
    const single = await read(data, { ...epoch, batchSize: 8 });
    assert.equal(new Set(single.ids).size, 700);
    // Each block once, the example batch, and the replacements.
    assert.ok(reads <= 10, `${reads} reads`);
    const ranks = await Promise.all(range(2).map((rank) => read(data, { ...epoch, rank, worldSize: 2 })));
    assert.deepEqual(ranks.flatMap(({ samples }) => samples).sort(), single.samples.sort());
  });

  it('never skips an IO error or a stale index', async () => {
    await writeShards(5);
    const data = () => webDataset(server.url('00.tar'), { map, index: server.path('index.json') });
    server.faults.push(
      (response, body) => response.end(body),
      (response) => response.writeHead(403).end(),
    );
    await assert.rejects(read(data, { maxSkippedSamples: 99 }), /HTTP 403/);
    await data();
    await writeShards(6, 1);
    await assert.rejects(read(data, { maxSkippedSamples: 99 }), /has changed since it was indexed/);
    await assert.rejects(webDataset(server.directory, { map, index: server.path('index.json') }), /not an index of/);
  });

  it('rejects empty and entirely corrupt datasets', async () => {
    await assert.rejects(shards(), /no data files match/);
    await writeShards(0, 0);
    await assert.rejects(shards(), /the dataset is empty/);
    await assert.rejects(parquetDataset(fixture('empty.parquet'), { map }), /the dataset is empty/);
    server.write('a.tar', await tarOf({ '0.cls': '' }));
    await assert.rejects(read(shards, { maxSkippedSamples: 99, steps: 1 }), /are corrupt/);
  });

  it('reads a column without values in a Parquet file with LZ4', async () => {
    const seen: unknown[] = [];
    const data = await parquetDataset(fixture('lz4-nulls.parquet'), {
      map: (row) => ({ x: Int32Array.of(seen.push(row)) }),
    });
    for (const index of range(data.numSamples)) await data.getItem(index, Math.random);
    assert.deepEqual(
      seen.slice(-2),
      [0, 1].map((id) => ({ id, path: undefined })),
    );
  });

  for (const codec of ['none', 'snappy', 'gzip', 'brotli', 'zstd', 'lz4'])
    it(`reads pyarrow's Parquet over HTTP with compression ${codec}`, async () => {
      server.write('a.parquet', readFileSync(fixture(`${codec}.parquet`)));
      const seen: unknown[] = [];
      const data = await parquetDataset(server.url('a.parquet'), {
        map: (row) => ({ x: Int32Array.of(seen.push(row)) }),
      });
      for (const index of range(data.numSamples)) await data.getItem(index, Math.random);
      const row = (id: number) => ({
        id,
        text: `row ${id} é`,
        tokens: [id, id + 1],
        image: { bytes: Uint8Array.of(255, id) },
      });
      assert.deepEqual(seen, range(24).map(row));
    });

  it('names a missing column, a truncated Parquet file and a corrupt row group', async () => {
    await assert.rejects(
      parquetDataset(fixture('gzip.parquet'), { map, columns: ['label'] }),
      /no column label; it has id/,
    );
    const bytes = readFileSync(fixture('gzip.parquet'));
    const data = () => parquetDataset(server.directory, { map });
    server.write('a.parquet', bytes.subarray(0, 999));
    await assert.rejects(read(data), /a\.parquet \(footer before byte 999\)/);
    server.write('b.parquet', bytes.fill(255, 30, 50));
    await assert.rejects(read(data, { maxSkippedSamples: 1 }), /b\.parquet \(sample 0\)/);
    assert.deepEqual((await read(data, { maxSkippedSamples: 11 })).ids, range(24).slice(10));
  });

  it('warns in the summary that the rest of a broken shard is lost', async () => {
    await writeShards(6, 6);
    const parquet = readFileSync(fixture('gzip.parquet'));
    server.write('a.parquet', parquet);
    server.write('broken.parquet', parquet.subarray(0, 999));
    server.write('broken.tar', (await tarOf({ '0.cls': '1', '1.cls': '1' })).subarray(0, 1200));
    const scope = createScope(2);
    await withScope(scope, () => webDataset(server.path('*.tar'), { map }));
    await withScope(scope, () => parquetDataset(server.path('*.parquet'), { map }));
    const warnings = Array.from(scope.summaries.values(), ({ warning }) => warning).join('\n');
    assert.match(warnings, /"broken.tar".*rest of the shard is lost.*\n.*"broken.parquet".*rest of the shard is lost/);
  });

  it('stops decoding a corrupt Parquet page that would never finish @integration', async () => {
    const file = server.write('a.parquet', readFileSync(fixture('none.parquet')).fill(0, 797, 801));
    const data = await parquetDataset(file, { map });
    const results = await Promise.allSettled([0, 10, 20].map(async (index) => data.getItem(index, Math.random)));
    const errors = results.flatMap((result) => (result.status === 'rejected' ? String(result.reason) : []));
    assert.equal(errors.length, 1);
    assert.match(errors.join(), /a\.parquet \(sample \d+\).*CPU time/);
  });

  it('runs map on loader threads @integration', async () => {
    await writeShards(40);
    server.write(
      'program.ts',
      `import { threadId } from 'node:worker_threads';
      import { webDataset } from 'hayate';
      const map = ({ cls }) => ({ x: Float32Array.of(cls, threadId) });
      const data = () => webDataset(import.meta.dirname, { map });
      export default { model() {}, loss: 'mse', optimizer() {}, data };`,
    );
    const context = { ...defaults, batchSize: 40 };
    const request = { program: { module: 'program.ts' }, directory: server.directory, rawParameters: {}, context };
    process.env['HAYATE_LOADER_THREADS'] = '1';
    const opening = DataThread.open(request, { openMs: 60_000, batchMs: 60_000, slowMs: 60_000, warn: () => {} });
    delete process.env['HAYATE_LOADER_THREADS'];
    const data = await opening;
    try {
      const threads = new Set<number | undefined>();
      for await (const {
        feeds: [x = []],
      } of data.training(pairSpecs(40), { ...context, steps: 1e6 })) {
        assert.deepEqual(new Set(range(40).map((at) => x[2 * at])), new Set(range(40)));
        if (threads.add(x[1]).size === 2) break;
      }
      assert.equal(threads.size, 2);
    } finally {
      await data.close();
    }
  });
});
