import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, mkdirSync, readFileSync, rmSync, symlinkSync, truncateSync, writeFileSync } from 'node:fs';
import type { ServerResponse } from 'node:http';
import path from 'node:path';
import { Readable } from 'node:stream';
import { pathToFileURL } from 'node:url';
import { crc32, gzipSync } from 'node:zlib';
import * as api from '../../worker/api.ts';
import { libvips } from '../../worker/data/image/libraries.ts';
import { DataServer } from '../../worker/data/testing/data-server.ts';
import { fixture as dataFixture, tarOf } from '../../worker/data/testing/shards.ts';
import { tf } from '../../worker/engine/tf.ts';
import { readWeights } from '../../worker/models/files/read-weights.ts';
import { openRepository } from '../../worker/models/hugging-face/repository.ts';
import { fixture } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import { openStateDict } from '../../worker/models/hugging-face/weight-files.ts';

const map = () => ({ x: Float32Array.of(0) });
const tokens = { dtype: 'uint16', sequenceLength: 2 } as const;
const text = { tokenizer: fixture('llama3/tokenizer.json'), sequenceLength: 4 };
const manifestOf = (file: string, shape = [3]) =>
  JSON.stringify({
    modelTopology: {},
    weightsManifest: [{ paths: [file], weights: [{ name: 'w', shape, dtype: 'float32' }] }],
  });
const redirectTo = (location: string) => (response: ServerResponse) => response.writeHead(302, { location }).end();

function endless(response: ServerResponse): void {
  response.removeHeader('content-range');
  const chunk = Buffer.alloc(1 << 16, ' ');
  Readable.from({ [Symbol.iterator]: () => ({ next: () => ({ value: chunk }) }) }).pipe(response.writeHead(200));
}

describe('a model or dataset from a stranger', () => {
  let server: DataServer;
  let other: DataServer;
  let folder: string;
  beforeEach(async () => {
    [server, other] = [await DataServer.start(), await DataServer.start()];
    server.write('secret', 'twelve bytes');
    other.write('a.bin', 'twelve bytes');
    folder = server.path('folder');
    mkdirSync(folder);
  });
  afterEach(() => {
    for (const each of [server, other]) each.close();
    delete process.env['HAYATE_LINK_TARGETS'];
  });
  const link = (name: string, target = '../secret') => {
    const file = path.join(folder, name);
    mkdirSync(path.dirname(file), { recursive: true });
    rmSync(file, { force: true });
    symlinkSync(target, file);
    return file;
  };
  const copyModel = () => cpSync(fixture('llama3'), folder, { recursive: true });
  const openModel = async (name = folder) => {
    await api.fromPretrained(name);
    return await openStateDict({ name });
  };
  const outside = /is a link to .* which is outside/;

  describe('cannot read outside its folder', () => {
    const modelFiles = ['config.json', 'generation_config.json', 'chat_template.jinja', 'tokenizer.json'];
    for (const name of [...modelFiles, 'model.safetensors.index.json', 'model-00002-of-00002.safetensors'])
      it(`with a link as ${name}`, async () => {
        copyModel();
        link(name);
        await assert.rejects(openModel(), { code: 'badWeights', message: outside });
      });

    const readers: Record<string, (file: string) => Promise<unknown>> = {
      'a.txt': (file) => api.textDataset(file, text),
      'a.bin': (file) => api.tokenDataset(file, tokens),
      'a.tar': (file) => api.webDataset(file, { map }),
      'a.parquet': (file) => api.parquetDataset(file, { map }),
    };
    for (const [name, read] of Object.entries(readers))
      it(`with a link as ${name}, in a directory, a glob or by name`, async () => {
        const file = link(name);
        for (const files of [folder, `${folder}/*`, file]) await assert.rejects(read(files), outside);
      });

    it('with a link to a directory in a glob or an image folder, or to an image', async () => {
      link('a', other.directory);
      await assert.rejects(api.tokenDataset(`${folder}/{a,b}/a.bin`, tokens), outside);
      assert.throws(() => api.imageFolder(folder), outside);
      link('images/cats/1.png', server.path('secret'));
      const images = api.imageFolder(path.join(folder, 'images'));
      await assert.rejects(
        images.getItem(0),
        (error) => !(error instanceof api.SampleError) && outside.test(String(error)),
      );
    });

    const names = ['../secret', 'a/../../secret', '%2e%2e/secret', '..\\secret', '.\t./secret', '/etc/hostname'];
    for (const name of [...names, 's3://private/key', 'file:///etc/hostname', 'http://169.254.169.254/', '//other/a'])
      it(`with ${JSON.stringify(name)} in a manifest or an index`, async () => {
        const manifest = server.write('folder/model.json', manifestOf(name));
        const index = server.write('folder/index.json', JSON.stringify({ weight_map: { w: name } }));
        const refused = /not a file below its own folder/;
        for (const source of [manifest, index, server.url('folder/model.json'), server.url('folder/index.json')])
          await assert.rejects(readWeights(source, '/'), refused);
        for (const source of [pathToFileURL(manifest).href, server.url('folder/model.json')])
          await assert.rejects(tf.loadLayersModel(source), refused);
      });

    it('with a link as the weights of a manifest', async () => {
      link('sub', '..');
      const manifest = server.write('folder/model.json', manifestOf('sub/secret'));
      await assert.rejects(readWeights(manifest, '/'), outside);
      await assert.rejects(tf.loadLayersModel(pathToFileURL(manifest).href), outside);
    });

    it('by imitating the Hugging Face cache, whose own links work', async () => {
      const repository = server.path('hub/models--a--b');
      folder = path.join(repository, 'snapshots/c0');
      copyModel();
      cpSync(folder, path.join(repository, 'blobs'), { recursive: true });
      for (const name of ['config.json', 'tokenizer.json', 'model-00001-of-00002.safetensors'])
        link(name, `../../blobs/${name}`);
      assert.ok((await openModel()).length > 0);
      link('a.txt', '../../blobs/config.json');
      assert.ok((await api.textDataset(`${repository}/snapshots/*/a.txt`, text)).numSamples > 0);
      rmSync(path.join(repository, 'blobs'), { recursive: true });
      symlinkSync(fixture('llama3'), path.join(repository, 'blobs'));
      await assert.rejects(openStateDict({ name: folder }), outside);
    });

    it('with a redirect to the metadata service or to another scheme', async () => {
      for (const location of ['http://169.254.169.254/latest', 'http://[::ffff:a9fe:a9fe]/', 'file:///etc/hostname']) {
        server.faults.push(redirectTo(location));
        await assert.rejects(api.tokenDataset(server.url('secret'), tokens), {
          message: /it redirects to/,
          retryable: false,
        });
      }
    });

    it('but may link within it, and to directories that the user allows', async () => {
      server.write('folder/blob', 'twelve bytes');
      link('train/a.bin', '../blob');
      assert.equal((await api.tokenDataset(folder, tokens)).numSamples, 3);
      link('b.bin');
      process.env['HAYATE_LINK_TARGETS'] = `/absent:${server.directory}`;
      assert.equal((await api.tokenDataset(folder, tokens)).numSamples, 6);
    });
  });

  describe('gets no credentials for another origin', () => {
    const headers = { authorization: 'Bearer planted', 'x-api-key': 'planted' };
    const received = ({ requests }: DataServer) => JSON.stringify(requests.map((each) => [each.url, each.headers]));

    it('by a redirect', async () => {
      server.faults.push(redirectTo(server.url('secret')), redirectTo(other.url('a.bin')));
      assert.equal((await api.tokenDataset(server.url('secret?planted'), { ...tokens, headers })).numSamples, 3);
      assert.equal(server.requests[1]!.headers['x-api-key'], 'planted');
      server.faults.push(redirectTo(other.url('a.bin')));
      await api.tokenDataset(server.url('secret').replace('//', '//robot:pl%40nted@'), tokens);
      assert.equal(server.requests[2]!.headers.authorization, `Basic ${btoa('robot:pl@nted')}`);
      assert.doesNotMatch(received(other), /planted|authorization/);
    });

    it('by a redirect of the Hub', async () => {
      mkdirSync(server.path('api/models/a/revision'), { recursive: true });
      server.write('api/models/a/revision/main', '');
      server.faults.push(redirectTo(other.url('absent')));
      const env = { HF_ENDPOINT: server.url(''), HF_TOKEN: 'planted', HF_HOME: folder };
      await assert.rejects(openRepository('a', undefined, env), /HTTP 404/);
      assert.deepEqual([/planted/.test(received(server)), /planted/.test(received(other))], [true, false]);
    });

    it('as an index, a tokenizer or one of several files', async () => {
      for (const name of ['a.tar', 'a.txt']) server.write(name, 'text');
      await assert.rejects(api.webDataset(server.url('a.tar'), { map, headers, index: other.url('index') }), /404/);
      await assert.rejects(
        api.textDataset(server.url('a.txt'), { ...text, headers, tokenizer: other.url('t') }),
        /404/,
      );
      const files = [server.url('secret'), other.url('a.bin')];
      await assert.rejects(api.tokenDataset(files, { ...tokens, headers }), /the headers may hold credentials/);
      assert.doesNotMatch(received(other), /planted/);
    });

    it('or from the error for an invalid header', async () => {
      const opening = api.tokenDataset(server.url('secret'), { ...tokens, headers: { key: 'planted\nplanted' } });
      await assert.rejects(opening, { message: /^(?!.*planted).*a header has a line break/s, retryable: false });
    });
  });

  describe('cannot exhaust memory', () => {
    const readFirstRow = async (name: string) =>
      await (await api.parquetDataset(dataFixture(name), { map })).getItem(0, Math.random);

    it('with a Parquet list of 50 million zeros', () =>
      assert.rejects(readFirstRow('long-list.parquet'), /long-list\.parquet has a row group that decodes to more/));

    it('with a Parquet footer that hides that list', async () => {
      // The number of values in the footer, as a Thrift field, is replaced by a 1 of the same length.
      const bytes = readFileSync(dataFixture('long-list.parquet'));
      const count = Buffer.of(0x16, 0x80, 0xc2, 0xd7, 0x2f);
      bytes.set([0x16, 0x82, 0x80, 0x80, 0], bytes.lastIndexOf(count));
      const data = await api.parquetDataset(server.write('a.parquet', bytes), { map });
      await assert.rejects(async () => await data.getItem(0, Math.random), /a\.parquet .*decoding exceeded/);
    });

    it('with a Parquet dictionary whose only value is repeated', () =>
      assert.rejects(readFirstRow('repeated.parquet'), /repeated\.parquet .*decodes to more than 512 MiB/));

    it('with nested lists in a Parquet footer', async () => {
      const footer = Buffer.from(`19${'f9ffffff0e'.repeat(40)}`, 'hex');
      const bytes = Buffer.concat([
        Buffer.from('PAR1'),
        footer,
        Buffer.of(footer.length, 0, 0, 0),
        Buffer.from('PAR1'),
      ]);
      await assert.rejects(api.parquetDataset(server.write('a.parquet', bytes), { map }), /footer .*decoding exceeded/);
    });

    it('with an index of blocks that a shard cannot have', async () => {
      const shard = server.write('a.tar', await tarOf({ 'a.cls': '1' }));
      const index = server.path('index.json');
      await api.webDataset(shard, { map, index });
      const [saved] = JSON.parse(readFileSync(index, 'utf8'));
      for (const block of [
        [0, 1024, 4e9],
        [0, 4e9, 1],
      ]) {
        writeFileSync(index, JSON.stringify([{ ...saved, blocks: [block] }]));
        await assert.rejects(api.webDataset(shard, { map, index }), /is not an index of these shards/);
      }
    });

    it('with an endless or huge response', async () => {
      server.faults.push(endless, endless);
      await assert.rejects(api.loadTokenizer(server.url('secret')), /larger than 64/);
      await assert.rejects(tf.loadLayersModel(server.url('secret')), /larger than 32/);
      server.faults.push((response) => response.writeHead(200, { 'content-length': 1e12 }).flushHeaders());
      await assert.rejects(readWeights(server.url('secret'), '/'), /ignores range requests, and the files exceed/);
      server.faults.push((response) =>
        response.writeHead(206, { 'content-range': 'bytes 0-0/100000000000000' }).end('a'),
      );
      await assert.rejects(api.tokenDataset(server.url('secret'), tokens), /more than \d+ samples/);
    });

    it('with the sizes in a manifest or in a config', async () => {
      const manifest = server.write('model.json', manifestOf('secret', [1e5, 1e5]));
      await assert.rejects(readWeights(manifest, '/'), /truncated in tensor w/);
      await assert.rejects(tf.loadLayersModel(pathToFileURL(manifest).href), /declares more than 2 GiB/);
      for (const config of [{ num_hidden_layers: 1e7 }, { head_dim: 1e9 }])
        await assert.rejects(api.fromPretrained(fixture('llama3'), { config }), /in config.json is not supported/);
    });

    const copied: Record<string, [create: (file: string) => unknown, refusal: RegExp]> = {
      'a sparse file': [
        (file) => truncateSync(server.write(`folder/${path.basename(file)}`, ''), 2 ** 33),
        /larger than/,
      ],
      'a pipe': [(file) => execFileSync('mkfifo', [file]), /not a regular file/],
      'other data': [(file) => writeFileSync(file, 'HF_TOKEN=a\0'), /generation_config.json is invalid/],
      'a million objects': [(file) => writeFileSync(file, `{"a":[${'{},'.repeat(1e6)}0]}`), /more than \d+ values/],
    };
    for (const [kind, [create, refusal]] of Object.entries(copied))
      it(`with ${kind} as a file that exports copy`, async () => {
        copyModel();
        create(path.join(folder, 'generation_config.json'));
        await assert.rejects(openModel(), refusal);
      });

    it('with the ids or replacements of a tokenizer, or with one long word', async () => {
      const json = JSON.parse(readFileSync(text.tokenizer, 'utf8'));
      const normalizers = Array.from({ length: 40 }, () => ({
        type: 'Replace',
        pattern: { String: 'a' },
        content: 'aa',
      }));
      const load = (changes: object) => api.loadTokenizer(server.write('t', JSON.stringify({ ...json, ...changes })));
      await assert.rejects(load({ added_tokens: [{ id: 4e9, content: 'a' }] }), /ids must be integers below/);
      await assert.rejects(load({ normalizer: { type: 'Sequence', normalizers } }), /times as long/);
      const file = server.write('a.txt.gz', gzipSync('a'.repeat(15 << 20)));
      await assert.rejects(api.textDataset(file, text), /has a word of more than/);
    });

    it('with an image of one row, or of 16 bits', async () => {
      const png = await libvips()({ create: { width: 8, height: 8, channels: 4, background: 'red' } })
        .toColourspace('rgb16')
        .png()
        .toBuffer();
      for (const [width, height] of [
        [9_000_000, 1],
        [9000, 9000],
      ] as const) {
        png.writeUInt32BE(width, 16);
        png.writeUInt32BE(height, 20);
        png.writeUInt32BE(crc32(png.subarray(12, 29)), 29);
        await assert.rejects(api.decodeImage(png), /exceeds the pixel limit/);
      }
    });

    it('with links that multiply the directories of an image folder, or with SVG', async () => {
      for (let level = 0; level < 40; level++) for (const name of 'ab') link(`${level}/${name}`, `../${level + 1}`);
      assert.throws(() => api.imageFolder(folder), /more than 16 paths lead to/);
      const svg = Buffer.from('<svg xmlns="http://www.w3.org/2000/svg" width="9" height="9"/>');
      await assert.rejects(api.decodeImage(svg), /unsupported image format/);
    });
  });
});
