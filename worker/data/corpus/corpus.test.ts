import assert from 'node:assert/strict';
import { cpSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { datasetResolver, openDatasetFile } from '../../io/hub/dataset.ts';
import { answerOwnQuestions } from '../../io/rank0.ts';
import { cachedFolder } from '../files/cache.ts';
import { createScope, withScope } from '../scope.ts';
import { corpusAt } from '../testing/corpus.ts';
import { DataServer } from '../testing/data-server.ts';
import { fixture } from '../testing/shards.ts';
import { loadTokenizer } from '../tokenizer/tokenizer.ts';
import { readTokens } from './corpus.ts';
import { labelBit } from './encode.ts';
import { maxEncoderThreads } from './encoder-pool.ts';

describe('A corpus', function () {
  this.timeout(60_000);
  let server: DataServer;
  let tokenizer: string;
  let env: Record<string, string>;
  before(async () => {
    server = await DataServer.start();
    const [first] = readFileSync(fixture('tokenizers.jsonl'), 'utf8').split('\n');
    tokenizer = server.write('bpe.json', JSON.stringify(JSON.parse(first!).tokenizer));
    env = { HAYATE_TOKEN_CACHE: server.path('cache'), HF_ENDPOINT: server.url('') };
  });
  after(() => server.close());
  const inScope = <T>(body: () => T, limit = 0) =>
    withScope(
      { ...createScope(limit), host: { env, clock: Date.now, cores: 2, availableBytes: () => Infinity } },
      body,
    );

  it('has the same tokens from threads and disk as in memory, and is cached until an input changes @integration', async () => {
    const rows = Array.from({ length: 600 }, (_, at) => JSON.stringify({ text: `row ${at}`, other: 'x'.repeat(500) }));
    const file = server.write('large.jsonl', rows.with(300, '{"text":1}').join('\n'));
    const open = async (options = {}, limit = 1) =>
      (await inScope(() => corpusAt(file, { tokenizer, ...options }), limit)).corpus;
    const [onDisk, concurrent] = await Promise.all([open(), open()]);
    assert.deepEqual(readdirSync(server.path('cache')).length, 1);
    assert.equal(concurrent.tokens, onDisk.tokens);

    const loaded = await loadTokenizer(tokenizer);
    const inMemory = await open({ tokenizer: { ...loaded, encode: (text: string) => loaded.encode(text) } });
    assert.deepEqual([typeof onDisk.tokens, typeof inMemory.tokens], ['string', 'object']);
    assert.deepEqual([onDisk.checksum, ...onDisk.ends], [inMemory.checksum, ...inMemory.ends]);
    assert.deepEqual([...readTokens(onDisk, 5, Math.max(...onDisk.ends))], [...readTokens(inMemory, 5, Infinity)]);

    await assert.rejects(open({}, 0), /large\.jsonl \(line 301\)/);
    assert.notEqual((await open({ eosToken: '<eos>' })).checksum, onDisk.checksum);
    server.write('large.jsonl', rows.with(300, '{"text":2}').with(0, rows[1]!).join('\n'));
    assert.notEqual((await open()).checksum, onDisk.checksum);
  });

  describe('in a job', () => {
    const textOf = (text: string) => `${JSON.stringify({ text, other: 'x'.repeat(150_000) })}\n`.repeat(2);
    /** Opens a new copy of the dataset, as another pod does. */
    const openCopy = async (pod: string, text: string) => {
      mkdirSync(server.path(pod));
      const file = server.write(`${pod}/data.jsonl`, textOf(text));
      return (await inScope(() => corpusAt(file, { tokenizer }))).corpus;
    };
    afterEach(() => answerOwnQuestions({}));

    it('is fetched for a copy with the same content, and tokenized for one with another @integration', async () => {
      const stored = new Map<string, string>();
      const offered = Promise.withResolvers<undefined>();
      const sources: (string | undefined)[] = [];
      answerOwnQuestions({
        offerTokens: async (id, folder) => {
          stored.set(id, folder);
          offered.resolve(undefined);
          return undefined;
        },
        fetchTokens: async (id, folder) => {
          sources.push(stored.get(id));
          if (stored.has(id)) cpSync(stored.get(id)!, folder, { recursive: true });
          else writeFileSync(join(folder, 'tokens.bin'), 'what a failed fetch has left');
          return stored.get(id);
        },
      });
      const tokensOf = async (pod: string, text: string) =>
        Array.from(readTokens(await openCopy(pod, text), 0, 2), (token) => token % labelBit);
      const [a, b] = (await loadTokenizer(tokenizer)).encode('AB');
      assert.deepEqual(await tokensOf('first', 'AB'), [a, b]);
      await offered.promise;
      assert.deepEqual(await tokensOf('same', 'AB'), [a, b]);
      assert.deepEqual(await tokensOf('changed', 'BA'), [b, a]);
      assert.deepEqual(sources.map(Boolean), [false, true, false]);
    });

    it('is not shared if its file changes meanwhile @integration', async () => {
      answerOwnQuestions({ fetchTokens: async () => void server.write('changing/data.jsonl', textOf('BBB')) });
      await assert.rejects(openCopy('changing', 'AA'), /data\.jsonl changed while it was tokenized/);
    });
  });

  it('is tokenized on all cores, as far as half of the memory holds their tokenizers', () => {
    const setup = { source: { text: ' '.repeat(24 << 20) } } as Parameters<typeof maxEncoderThreads>[0];
    const threads = [256, 4, 0].map((gib) => maxEncoderThreads(setup, 32, gib * 2 ** 30));
    assert.deepEqual(threads, [32, 4, 1]);
  });

  it('is not downloaded again while its server sends the same strong ETag @integration', async () => {
    const publish = (text: string, etag: string) => {
      server.write('remote.jsonl', `${JSON.stringify({ text, other: 'x'.repeat(150_000) })}\n`.repeat(2));
      server.etag = etag;
    };
    const open = async (query = '') => {
      server.sentBytes = 0;
      return (await inScope(() => corpusAt(server.url(`remote.jsonl${query}`), { tokenizer }))).corpus.checksum;
    };
    publish('AB', '"1"');
    const first = await open();
    assert.deepEqual([await open(), server.sentBytes], [first, 1]);
    publish('BA', '"1"');
    assert.notEqual(await open('?another-file'), first);
    publish('BA', '"2"');
    assert.notEqual(await open(), first);
    publish('BA', 'W/"3"');
    await open();
    publish('AB', 'W/"3"');
    assert.equal(await open(), first);
  });

  it('is written by one of its readers, even after one was killed or failed', async () => {
    const root = server.path('locks');
    mkdirSync(join(root, 'key.lock'), { recursive: true });
    await assert.rejects(
      cachedFolder({ root, clock: () => Date.now() + 60_000 }, 'key', () => Promise.reject(new Error('disk full'))),
      /disk full/,
    );
    let fills = 0;
    const fill = async (folder: string) => writeFileSync(join(folder, 'a'), await sleep(10, String(++fills)));
    const watched: string[] = [];
    await Promise.all(
      [1, 2, 3].map(() => cachedFolder({ root, clock: Date.now }, 'key', fill, (folder) => watched.push(folder))),
    );
    assert.match(watched[0]!, /key\..*\.partial$/);
    assert.deepEqual([fills, readdirSync(root)], [1, ['key']]);
  });

  const [older, newer] = ['1'.repeat(40), '2'.repeat(40)];
  function publish(sha: string, names: readonly string[]) {
    mkdirSync(server.path(`datasets/a/b/resolve/${sha}/data`), { recursive: true });
    server.listDataset(
      'a/b',
      ['main'],
      sha,
      names.map((name) => `data/${name}`),
    );
    for (const name of names) server.write(`datasets/a/b/resolve/${sha}/data/${name}`, '{"text":"AB"}');
  }

  it("keeps the job's commit of a dataset whose branch has moved", async () => {
    publish(older, ['1.jsonl', '0.jsonl']);
    publish(newer, ['2.jsonl']);
    const proposals: unknown[] = [];
    const resolve = datasetResolver(
      env,
      async (...proposal) => (proposals.push(proposal) > 0 ? older : undefined),
      assert.fail,
    );
    const expected = [0, 1].map((at) => `hf://datasets/a/b@${older}/data/${at}.jsonl`);
    assert.deepEqual(await resolve('hf://datasets/a/b/**/*.jsonl'), expected);
    await assert.rejects(resolve('hf://datasets/a/b/*.csv'), /no data files match .* has data\/1.jsonl/);
    assert.deepEqual(proposals, [['datasets/a/b@main', newer]]);
  });

  it('is read from a dataset on the Hub, whose token goes nowhere else', async () => {
    publish(older, ['train-0.jsonl', 'test-0.jsonl', 'train-1.jsonl']);
    for (const pattern of ['train-{0..1}.jsonl', 'train-*']) {
      const { corpus } = await inScope(() => corpusAt(`hf://datasets/a/b/data/${pattern}`, { tokenizer }));
      assert.deepEqual([...corpus.ends], [2, 4]);
    }
    const location = 'hf://datasets/a/b@refs/convert/parquet/c d.parquet';
    await assert.rejects(openDatasetFile(location, { ...env, HF_TOKEN: 'secret' }, assert.fail).size(), /HTTP 404/);
    const { url, headers } = server.requests.at(-1)!;
    assert.equal(url, '/datasets/a/b/resolve/refs%2Fconvert%2Fparquet/c%20d.parquet');
    assert.equal(headers.authorization, 'Bearer secret');
    for (const path of ['a/b', 'a/b/../../c.jsonl', '../a/b.jsonl'])
      assert.throws(() => openDatasetFile(`hf://datasets/${path}`, {}, assert.fail), /not a file of a dataset/);
  });

  it('sends no request for a dataset with HF_HUB_OFFLINE, and says why it cannot be read', async () => {
    publish(older, ['0.jsonl']);
    const offline = { ...env, HF_HUB_OFFLINE: '1' };
    const location = `hf://datasets/a/b@${older}/data/0.jsonl`;
    const problem = /cannot read the dataset a\/b: HF_HUB_OFFLINE is set; unset it/;
    const requests = server.requests.length;
    await assert.rejects(datasetResolver(offline, async () => undefined, assert.fail)(location), problem);
    assert.throws(() => openDatasetFile(location, offline, assert.fail), problem);
    assert.equal(server.requests.length, requests);
  });
});
