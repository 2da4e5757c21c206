import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { DataServer } from '../../data/testing/data-server.ts';
import { commit, HubServer } from '../../models/hugging-face/testing/hub-server.ts';
import { readBytes } from '../storage/readable-file.ts';
import { HubClient } from './client.ts';
import { datasetResolver, openDatasetFile } from './dataset.ts';

async function serve(listener: RequestListener) {
  const server = createServer(listener);
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const env = { HF_ENDPOINT: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, HF_TOKEN: '' };
  return { env, [Symbol.dispose]: () => server.close().closeAllConnections() };
}

describe('A model on the Hub', () => {
  const content = randomBytes(5000);
  const weights = { name: 'model.safetensors', bytes: content.length, oid: '' };
  let folder: string;
  let hub: HubServer;
  let client: HubClient;
  beforeEach(async () => {
    folder = mkdtempSync(path.join(tmpdir(), 'hayate-hub-'));
    writeFileSync(path.join(folder, weights.name), content);
    hub = new HubServer(folder);
    client = new HubClient('model', 'test/tiny', { HF_ENDPOINT: await hub.listen(), HF_TOKEN: '' });
  });
  afterEach(() => {
    hub.close();
    rmSync(folder, { recursive: true });
  });
  const starts = Array.from({ length: 50 }, (_, index) => 100 * index);

  it('is resolved once for 50 reads, and once more when its signed URL has expired', async () => {
    const file = client.openRanges(commit, weights);
    const readAll = async () => Buffer.concat(await Promise.all(starts.map((start) => readBytes(file, start, 100))));
    assert.deepEqual(await readAll(), content);
    for (const start of starts)
      assert.deepEqual(await readBytes(file, start, 100), content.subarray(start, start + 100));
    assert.deepEqual([hub.resolves.length, hub.cdnRefusals], [1, 0]);
    hub.signingKey += 1;
    assert.deepEqual(await readAll(), content);
    assert.equal(hub.resolves.length, 2);
  });

  for (const connections of [1, 8])
    it(`is resolved once for a download over ${connections} connections`, async () => {
      await client.download(commit, weights, path.join(folder, 'copy'), { connections, onBytes() {} });
      assert.deepEqual(
        [readFileSync(path.join(folder, 'copy')), hub.resolves.length, hub.cdnRefusals],
        [content, 1, 0],
      );
    });

  it('is resolved once behind a mirror that redirects to the Hub', async () => {
    using mirror = await serve(({ url }, response) =>
      response.writeHead(308, { location: client.endpoint + url }).end(),
    );
    const file = new HubClient('model', 'test/tiny', mirror.env).openRanges(commit, weights);
    for (const start of starts)
      assert.deepEqual(await readBytes(file, start, 100), content.subarray(start, start + 100));
    assert.deepEqual([hub.resolves.length, hub.cdnRefusals], [1, 0]);
  });

  it('is read from a mirror whose storage signs a URL for one method, as S3 does', async () => {
    using storage = await serve(({ url, method }, response) =>
      url === `/${method}` ? response.end(content) : response.writeHead(403).end(),
    );
    let resolves = 0;
    using mirror = await serve(({ method }, response) => {
      resolves += 1;
      response.writeHead(302, { location: `${storage.env.HF_ENDPOINT}/${method}` }).end();
    });
    const file = new HubClient('model', 'test/tiny', mirror.env).openRanges(commit, weights);
    for (const start of starts)
      assert.deepEqual(await readBytes(file, start, 100), content.subarray(start, start + 100));
    assert.equal(resolves, 2);
  });

  it('counts as gated only if the Hub itself refuses it', async () => {
    const read = () => readBytes(client.openRanges(commit, weights), 0, 8);
    hub.isCdnBlocked = true;
    await assert.rejects(
      read(),
      ({ message }: Error) => message.includes(`HTTP 403 from ${hub.cdnHost};`) && !/gated/.test(message),
    );
    hub.status = 403;
    await assert.rejects(read(), /HTTP 403 from 127\.0\.0\.1:\d+; .* firewall/);
    Object.assign(hub, { status: undefined, token: 'secret' });
    await assert.rejects(read(), /test\/tiny is gated; request access/);
  });

  it('is listed over all pages', async () => {
    const names = starts.slice(0, 10).map((start) => `part-${start}.json`);
    for (const name of names) writeFileSync(path.join(folder, name), '{}');
    const { files } = await client.listModel('main', false, ['other']);
    assert.deepEqual(files.map(({ name }) => name).sort(), [weights.name, ...names].sort());
  });
});

describe('A dataset on the Hub', () => {
  it('has all files that match a glob, although siblings lacks some, and lists only their folder', async () => {
    const server = await DataServer.start();
    using _ = { [Symbol.dispose]: () => server.close() };
    const english = [0, 1, 2, 3, 4].map((index) => `data/en/part ${index}/rows.json`);
    server.listDataset('a/b', ['main'], commit, ['README.md', 'data/fr/0.json', ...english]);
    const resolve = datasetResolver({ HF_ENDPOINT: server.url('') }, async (_name, proposed) => proposed, assert.fail);
    const expected = english.map((name) => `hf://datasets/a/b@${commit}/${name}`);
    assert.deepEqual(await resolve('hf://datasets/a/b/data/en/**/*.json'), expected);
    assert.deepEqual(
      server.requests.filter(({ url }) => !/revision|\/data\/en\?/.test(url!)),
      [],
    );
    await assert.rejects(resolve('hf://datasets/a/b/data/de/*.json'), /no data files match .* has data\/fr\/0\.json/);
  });

  it('lists no subfolders for a glob that cannot match in them', async () => {
    const server = await DataServer.start();
    using _ = { [Symbol.dispose]: () => server.close() };
    const nested = Array.from({ length: 40 }, (_name, index) => `data/${index}.json`);
    server.listDataset('a/b', ['main'], commit, ['test.json', ...nested]);
    const resolve = datasetResolver({ HF_ENDPOINT: server.url('') }, async (_name, proposed) => proposed, assert.fail);
    for (const glob of ['test.json', '*.json'])
      assert.deepEqual(await resolve(`hf://datasets/a/b/${glob}`), [`hf://datasets/a/b@${commit}/test.json`]);
    assert.equal(server.requests.length, 2);
    for (const glob of ['**', '*/*.json', '{data/*,test}.json', '**/*.json'])
      assert.ok((await resolve(`hf://datasets/a/b/${glob}`)).length >= nested.length, glob);
  });

  describe('in its Parquet copy', () => {
    const glob = (split: string) => `hf://datasets/a/b@refs/convert/parquet/en/${split}/*.parquet`;
    /** The object id of each file, by commit. The last commit is the current one. */
    let commits: Record<string, Record<string, string>>;
    let pins: Record<string, string | undefined>;
    let warnings: string[];
    beforeEach(() => {
      pins = {};
      warnings = [];
    });
    async function resolve(split: string) {
      using hub = await serve(({ url = '' }, response) => {
        const [, route, revision = '', folder = ''] = /\/(revision|tree)\/([^/?]+)\/?([^?]*)/.exec(url)!;
        const sha = revision.startsWith('refs') ? Object.keys(commits).at(-1)! : revision;
        if (commits[sha] === undefined) return void response.writeHead(404).end();
        const files = Object.entries(commits[sha]).filter(([name]) => name.startsWith(folder));
        response.end(
          JSON.stringify(route === 'tree' ? files.map(([path, oid]) => ({ type: 'file', path, oid })) : { sha }),
        );
      });
      const pin = async (name: string, proposed?: string) => (pins[name] ??= proposed);
      return await datasetResolver(hub.env, pin, (line) => warnings.push(line))(glob(split));
    }
    const [first, second] = ['a', 'b'].map((digit) => digit.repeat(40)) as [string, string];
    const file = 'en/train/0000.parquet';

    it('is found after the Hub has discarded the pinned commit, unless its files have changed', async () => {
      const original = { [first]: { [file]: '1', 'fr/train/0000.parquet': '2' } };
      commits = original;
      await resolve('train');
      commits = { [second]: { [file]: '1', 'fr/train/0000.parquet': '3' } };
      assert.deepEqual(await resolve('train'), [`hf://datasets/a/b@${second}/${file}`]);
      commits = { ...original, [second]: { [file]: '4' } };
      assert.deepEqual(await resolve('train'), [`hf://datasets/a/b@${first}/${file}`]);
      delete commits[first];
      await assert.rejects(resolve('train'), /has replaced its Parquet copy of a\/b.* hf:\/\/datasets\/a\/b\/FILE/);
    });

    it('has all parts of a split, and says if a split is incomplete', async () => {
      const folders = ['train-part0', 'train-part1', 'train-party', 'partial-test'];
      commits = { [first]: Object.fromEntries(folders.map((folder) => [`en/${folder}/0000.parquet`, folder])) };
      const parts = folders.slice(0, 2).map((folder) => `hf://datasets/a/b@${first}/en/${folder}/0000.parquet`);
      assert.deepEqual([await resolve('train'), warnings], [parts, []]);
      await assert.rejects(resolve('test'), /en \(partial-test, train, train-party\).* only the first 5 GB/);
      await resolve('partial-test');
      await resolve('train-part1');
      assert.match(warnings.join('\n'), /partial-test of a\/b holds only the first 5 GB.*\n.*set split: train$/);
    });
  });

  it('follows any form of a link to the next page, and fails if it cannot', async () => {
    let link = '';
    using hub = await serve(({ url = '' }, response) => {
      const isLast = url.includes('cursor=1');
      response.writeHead(200, isLast ? {} : { link }).end(JSON.stringify([{ type: 'file', path: isLast ? 'b' : 'a' }]));
    });
    const client = new HubClient('dataset', 'a/b', hub.env);
    const list = async () => (await client.listDataset(commit, '', true, assert.fail)).map(({ name }) => name);
    for (link of [
      '</tree?expand=size,oid&cursor=1>; rel="next"',
      '</tree?cursor=0>; rel=first, </tree?cursor=1>; type="application/json";  REL = "last next"',
    ])
      assert.deepEqual(await list(), ['a', 'b'], link);
    link = '</tree/page/2>; rel="next"';
    await assert.rejects(list(), /next page .* HF_ENDPOINT/);
  });

  it('advises a token, and not a change of the firewall, if it is gated or private', async () => {
    let code = '';
    using hub = await serve((_request, response) =>
      response.writeHead(401, { 'x-error-code': code, 'x-error-message': 'Access is restricted' }).end(),
    );
    const read = () => openDatasetFile('hf://datasets/a/b/rows.json', hub.env, assert.fail).size();
    code = 'GatedRepo';
    await assert.rejects(read(), /HTTP 401 from [\d.:]+; the repository is gated, so request access .* HF_TOKEN$/);
    code = 'RepoNotFound';
    await assert.rejects(read(), /HTTP 401 from [\d.:]+; check the name, and HF_TOKEN if the repository is private$/);
  });
});
