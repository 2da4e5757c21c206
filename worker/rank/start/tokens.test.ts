import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import {
  cpSync,
  existsSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { entryFiles, writeManifest } from '../../data/files/cache.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { Storage } from '../../io/storage/storage.ts';
import type { Context } from '../context.ts';
import { JobTokens } from './tokens.ts';

describe("a job's tokens", () => {
  let root: string;
  let entry: string;
  const newFolder = () => mkdtempSync(path.join(root, 'folder-'));
  const stored = (name = '.') => path.join(root, 'volume/checkpoints/uid/tokens/id', name);
  beforeEach(async () => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-tokens-'));
    await defaultStorage.createDirectory(path.join(root, 'volume/checkpoints'));
    await fillEntry(1000);
  });
  afterEach(() => rmSync(root, { recursive: true }));

  async function fillEntry(tokenBytes: number): Promise<void> {
    entry = newFolder();
    for (const name of entryFiles)
      writeFileSync(path.join(entry, name), randomBytes(name === 'tokens.bin' ? tokenBytes : 100));
    await writeManifest(entry, 'id', () => {});
  }

  interface PodOptions {
    rank0?: JobTokens;
    volume?: string;
    steps?: number;
    key?: string;
    storage?: Partial<Storage>;
    onProgress?: () => void;
  }

  function pod({ rank0, volume = 'volume', steps = 1, key = 'key', storage, onProgress }: PodOptions = {}) {
    const uploaded = Promise.withResolvers<string>();
    const warnings: string[] = [];
    const context = {
      config: {
        rank: rank0 === undefined ? 0 : 1,
        job: { uid: 'uid', namespace: 'default', name: 'job' },
        training: { steps },
        checkpoint: { directory: 'checkpoints' },
      },
      environment: { volume: path.join(root, volume) },
      stopping: new AbortController().signal,
      log: {
        info: (line: string) => line.startsWith('stored') && uploaded.resolve(line),
        warn: (line: string) => warnings.push(line),
      },
    } as unknown as Context;
    const tokens = new JobTokens(context, key, { ...defaultStorage, freeBytes: async () => Infinity, ...storage });
    const answers = tokens.answers({
      fetchFromRank0: async (range) => Buffer.concat(await Array.fromAsync((await rank0!.read(range)) ?? [])),
      onProgress: onProgress ?? (() => {}),
      onNotStored: uploaded.resolve,
    });
    const offer = () => answers.offerTokens('id', entry);
    /** Resolves to the source of the copy, which must equal the entry. */
    const fetch = async (id = 'id') => {
      const folder = newFolder();
      await answers.awaitTokens(id);
      const source = await answers.fetchTokens(id, folder);
      for (const name of source === undefined ? [] : readdirSync(entry))
        assert.ok(readFileSync(path.join(folder, name)).equals(readFileSync(path.join(entry, name))), name);
      return source;
    };
    return { tokens, warnings, offer, fetch, store: () => offer().then(() => uploaded.promise) };
  }

  it('are stored once, and fetched by a new rank 0 and by pods with and without its volume', async () => {
    const first = pod();
    assert.equal(await first.fetch(), undefined);
    assert.match(await first.store(), /^stored /);
    const second = pod({ storage: { write: () => assert.fail('uploaded again') } });
    const fetching = ['volume', 'another'].map((volume) => pod({ rank0: second.tokens, volume }).fetch());
    assert.equal(await second.fetch(), stored());
    await second.offer();
    assert.deepEqual(await Promise.all(fetching), [stored(), 'rank 0']);
  });

  it('are deleted from the storage at the end, also during their upload, and stay in the cache', async () => {
    for (const isUploaded of [true, false]) {
      const { tokens, store, offer } = pod();
      await (isUploaded ? store() : offer());
      await tokens.deleteStored();
      assert.ok(!existsSync(stored('..')));
    }
    assert.ok(existsSync(path.join(entry, 'tokens.bin')));
  });

  it('come from rank 0 while its upload hangs, and from the storage once that is committed', async () => {
    await fillEntry(33 << 20);
    const mayWrite = Promise.withResolvers<void>();
    const write: Storage['write'] = (...parameters) => mayWrite.promise.then(() => defaultStorage.write(...parameters));
    const rank0 = pod({ storage: { write } });
    const storing = rank0.store();
    assert.equal(await pod({ rank0: rank0.tokens }).fetch(), 'rank 0');
    let ranges = 0;
    const stat: Storage['stat'] = async (file) => {
      if (ranges > 0) await storing;
      return await defaultStorage.stat(file);
    };
    const onProgress = () => (ranges++, mayWrite.resolve());
    assert.equal(await pod({ rank0: rank0.tokens, storage: { stat }, onProgress }).fetch(), stored());
    assert.equal(ranges, 4);
  });

  const damages: Record<string, () => void> = {
    'a changed byte': () =>
      writeFileSync(
        stored('rows.bin'),
        readFileSync(stored('rows.bin')).map((byte, at) => byte + Number(at === 7)),
      ),
    'a truncated file': () => truncateSync(stored('tokens.bin'), 999),
    'no encryption, as release 0.8.0 stored them': () => cpSync(entry, stored(), { recursive: true }),
    'a missing file': () => rmSync(stored('corpus.json')),
  };
  for (const [name, damage] of Object.entries(damages))
    it(`are not used with ${name}, and are stored again`, async () => {
      const first = pod();
      await first.store();
      damage();
      assert.equal(await pod({ rank0: first.tokens }).fetch(), 'rank 0');
      await pod().store();
      damage();
      const replacement = pod();
      assert.equal(await replacement.fetch(), undefined);
      assert.match(replacement.warnings.join(), /truncated or damaged/);
      await replacement.store();
      assert.equal(await pod().fetch(), stored());
    });

  it('are not committed if the upload fails, the volume is nearly full, or the cache is damaged', async () => {
    const write = () => Promise.reject(new Error('access denied'));
    assert.match(await pod({ storage: { write } }).store(), /cannot store the tokens in .*: access denied/);
    assert.match(await pod({ storage: { freeBytes: async () => 11_000 } }).store(), /use a larger volume/);
    writeFileSync(path.join(entry, 'corpus.json'), randomBytes(100));
    assert.match(await pod().store(), /corpus\.json does not match its checksum/);
    assert.equal(await pod().fetch(), undefined);
  });

  it('are served but not stored by a job that only evaluates', async () => {
    const rank0 = pod({ steps: 0, storage: { stat: () => assert.fail('began an upload') } });
    const storing = rank0.store();
    assert.equal(await pod({ rank0: rank0.tokens, steps: 0 }).fetch(), 'rank 0');
    assert.equal(await Promise.race([storing, Promise.resolve('nothing')]), 'nothing');
    assert.ok(!existsSync(stored()));
  });

  it("cannot be read from the storage without the job's key, and are then made again", async () => {
    await fillEntry(33 << 20);
    await pod().store();
    for (const name of entryFiles) {
      const plain = readFileSync(path.join(entry, name));
      for (const part of [plain.subarray(0, 16), plain.subarray(-16)])
        assert.ok(!readFileSync(stored(name)).includes(part), name);
    }
    assert.equal(await pod().fetch(), stored());
    const withNewKey = pod({ key: 'another' });
    assert.equal(await withNewKey.fetch(), undefined);
    await withNewKey.store();
    assert.equal(await pod({ key: 'another' }).fetch(), stored());
  });

  it('are left to a rank whose dataset rank 0 does not open', async () => {
    const rank0 = pod();
    await rank0.store();
    const fetching = pod({ rank0: rank0.tokens }).fetch('another');
    rank0.tokens.dataOpened();
    assert.equal(await fetching, undefined);
  });
});
