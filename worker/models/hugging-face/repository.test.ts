import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import {
  appendFileSync,
  mkdirSync,
  mkdtempDisposableSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  rmSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import promises from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import { configVariable } from '@hayate/crds/worker-config.ts';
import * as fc from 'fast-check';
import { override } from '../../engine/override.ts';
import { DataUnavailableError } from '../../errors/data-unavailable.ts';
import { asProgramError } from '../../errors/program-error.ts';
import { type Env, verifiedDigestOf } from '../../io/hub/cache.ts';
import { failureOf } from '../../program/classify.ts';
import { describeFolder, folderDescription } from './folder-description.ts';
import { storeFiles } from './model-source.ts';
import { copiedFilesAmong, type DownloadProgress, openRepository, planDownloads } from './repository.ts';
import { fixture } from './testing/fine-tune.ts';
import { commit, HubServer } from './testing/hub-server.ts';
import { answerListWeights } from './weight-files.ts';

describe('a model on the Hugging Face Hub', function () {
  this.timeout(60_000);
  const weights = readFileSync(fixture('llama/model.safetensors'));
  let server: HubServer;
  let env: { HF_HOME: string; HF_ENDPOINT: string };
  beforeEach(async () => {
    server = new HubServer(fixture('llama'));
    env = { HF_HOME: mkdtempSync(join(tmpdir(), 'hayate-hub-')), HF_ENDPOINT: await server.listen() };
  });
  afterEach(() => {
    server.close();
    rmSync(env.HF_HOME, { recursive: true });
  });
  const cached = (...parts: string[]) => join(env.HF_HOME, 'hub/models--test--llama', ...parts);
  const open = (changes: Env = {}, revision?: string) => openRepository('test/llama', revision, { ...env, ...changes });
  async function download(changes?: Env): Promise<string> {
    const [path = ''] = await (await open(changes)).fetch(['model.safetensors']);
    assert.deepEqual(readFileSync(path), weights);
    return path;
  }

  it('is downloaded once, with progress, into the layout of huggingface_hub', async () => {
    const progress: DownloadProgress[] = [];
    await (await open({}, 'refs/pr/1')).fetch(['model.safetensors'], (each) => progress.push(each));
    assert.deepEqual(progress.at(-1), { bytes: weights.length, totalBytes: weights.length });
    assert.equal(await download(), cached('snapshots', commit, 'model.safetensors'));
    assert.match(readlinkSync(await download()), /^\.\.\/\.\.\/blobs\/[0-9a-f]{64}$/);
    for (const ref of ['main', 'refs/pr/1']) assert.equal(readFileSync(cached('refs', ref), 'utf8'), commit);
    assert.deepEqual(server.downloads, ['model.safetensors']);
  });

  it('has its named chat templates, also offline and in the description of a folder', async () => {
    const folder = join(env.HF_HOME, 'model');
    const name = 'additional_chat_templates/tool_use.jinja';
    mkdirSync(join(folder, 'additional_chat_templates'), { recursive: true });
    writeFileSync(join(folder, name), 'tools');
    server.close();
    server = new HubServer(folder);
    env.HF_ENDPOINT = await server.listen();
    for (const changes of [{}, { HF_HUB_OFFLINE: '1' }]) {
      const { names, fetch } = await open(changes);
      assert.deepEqual(copiedFilesAmong(names), [name]);
      assert.equal(readFileSync((await fetch([name]))[0]!, 'utf8'), 'tools');
    }
    const described = folderDescription.parse(await describeFolder(folder));
    assert.deepEqual('files' in described && described.files, { [name]: btoa('tools') });
    assert.equal(readFileSync((await storeFiles(new Map([[name, 'tools']]))).get(name)!, 'utf8'), 'tools');
    const outside = ['additional_chat_templates/../a.jinja', 'additional_chat_templates/a/b.jinja'];
    assert.deepEqual(copiedFilesAmong(outside), []);
  });

  it("does not count the copy of the weights that Mistral's repositories have in their own format", async () => {
    using folder = mkdtempDisposableSync(join(tmpdir(), 'hayate-hub-'));
    for (const name of ['model', 'consolidated', 'consolidated-00001-of-00002'])
      writeFileSync(join(folder.path, `${name}.safetensors`), weights);
    server.close();
    server = new HubServer(folder.path);
    assert.equal((await open({ HF_ENDPOINT: await server.listen() })).weightsBytes, weights.length);
  });

  it('comes from the cache if the Hub is unavailable', async () => {
    await assert.rejects(download({ HF_HUB_OFFLINE: '1' }), DataUnavailableError);
    await download();
    server.close();
    await download();
    await assert.rejects((await open()).fetch(['config.json']), /test\/llama is not in the cache, and http/);
  });

  it('comes from the cache if its repository has turned private, or has lost the commit', async () => {
    await download();
    for (const status of [401, 404]) {
      server.status = status;
      await download();
      const repository = await open({}, commit);
      await repository.fetch(['model.safetensors']);
      await assert.rejects(repository.fetch(['config.json']), new RegExp(`is private \\(HTTP ${status}\\)`));
      await assert.rejects(open({}, 'v2'), /has no revision v2/);
    }
  });

  it('is cached in the temporary directory if the cache is not writable', async () => {
    const path = await download({ HF_HUB_CACHE: '/dev/null/hub', TMPDIR: env.HF_HOME });
    assert.ok(path.startsWith(join(env.HF_HOME, 'huggingface/hub')), path);
  });

  /** Makes a system call fail with `code`, until the result is disposed. */
  function refuse(syscall: 'symlink' | 'rename', code: string): Disposable {
    const original = promises[syscall];
    const replaceWith = (call: unknown) => {
      Object.assign(promises, { [syscall]: call });
      syncBuiltinESMExports();
    };
    replaceWith(() => Promise.reject(Object.assign(new Error(code), { code, syscall })));
    return { [Symbol.dispose]: () => replaceWith(original) };
  }

  for (const [syscall, problem] of [
    ['symlink', 'cannot create symbolic links'],
    ['rename', 'cannot rename files'],
  ] as const)
    it(`blames a volume that lacks ${syscall}, and not the data or the program`, async () => {
      for (const [code, variable] of [
        ['ENOSYS', 'HF_HOME'],
        ['ENOTSUP', 'HF_HUB_CACHE'],
      ] as const) {
        using _call = refuse(syscall, code);
        const error = await download({ [variable]: env.HF_HOME }).catch((thrown: unknown) => thrown);
        const failure = failureOf(asProgramError('data', error), undefined);
        assert.deepEqual([failure.class, failure.reason], ['configuration', 'VolumeUnusable']);
        assert.match(
          failure.message,
          new RegExp(`^the volume of \\S+ ${problem}; ${variable} needs a volume with symbolic links`),
        );
      }
    });

  it('tells the other ranks that the volume is at fault if rank 0 cannot cache its list of the weights', async () => {
    await download();
    using _env = override(process, { env: { ...process.env, ...env } });
    using _rename = refuse('rename', 'ENOTSUP');
    const answer = JSON.parse(await answerListWeights(JSON.stringify({ name: 'test/llama', commit, kind: 'model' })));
    assert.deepEqual([answer.code, answer.isRetryable], ['volumeUnusable', false]);
  });

  it('waits for the end of a rate limit, unless its weights are cached', async () => {
    const { fetch } = await open();
    await fetch(['config.json']);
    const warnings: string[] = [];
    server.limits.push(1);
    using _console = override(console, { error: (message: string) => void warnings.push(message) });
    assert.equal((await open({}, commit)).unavailable, undefined);
    assert.match(warnings.join(), /^waiting 1 s for the rate limit .*; set HF_TOKEN/);
    server.limits.push(1);
    await fetch(['model.safetensors']);
    await download();
    server.limits.push(300);
    await download();
  });

  it('reports progress and warns while a download waits for the rate limit', async () => {
    const { fetch } = await open();
    const warnings: string[] = [];
    using _console = override(console, { error: (message: string) => void warnings.push(message) });
    const progress: DownloadProgress[] = [];
    server.limits.push(1);
    await fetch(['model.safetensors'], (each) => progress.push(each));
    assert.deepEqual(progress[0], { bytes: 0, totalBytes: weights.length });
    assert.match(warnings.join(), /^retrying requests to .*: HTTP 429/);
  });

  it('reports progress while another process downloads the file', async () => {
    const lock = cached('blobs', `${createHash('sha256').update(weights).digest('hex')}.lock`);
    mkdirSync(lock, { recursive: true });
    const progress: DownloadProgress[] = [];
    await (await open()).fetch(['model.safetensors'], (each) => {
      if (progress.push(each) === 2) rmSync(lock, { recursive: true });
    });
    const waiting = { bytes: 0, totalBytes: weights.length };
    assert.deepEqual(progress.slice(0, 2), [waiting, waiting]);
  });

  it('is asked for again by a worker after a short outage', async () => {
    const warnings: string[] = [];
    using _console = override(console, { error: (message: string) => void warnings.push(message) });
    server.failures = 1;
    await assert.rejects(open(), /HTTP 503/);
    server.failures = 1;
    await download({ [configVariable]: '{}' });
    assert.match(warnings.join(), /^retrying in 1 s: .*HTTP 503/);
  });

  it('needs a token if it is gated', async () => {
    server.token = 'secret';
    await assert.rejects(download(), /test\/llama is gated; request access at .*, and set HF_TOKEN/);
    await assert.rejects(download({ HF_TOKEN: 'other' }), /check that HF_TOKEN may read it/);
    await download({ HF_TOKEN: 'secret' });
  });

  it('refuses an unknown or malformed name or revision', async () => {
    await assert.rejects(open({}, 'v2'), /test\/llama has no revision v2.*a folder's path starts with/);
    await assert.rejects(open({}, '../model-files/x'), /is not a branch, tag or commit/);
    await assert.rejects(openRepository('./model', undefined, env), /absolute path of a folder/);
  });

  it('survives a lost connection and concurrent downloads', async () => {
    server.fault = (content, response) => response.write(content.subarray(0, 1000), () => response.destroy());
    await Promise.all([download(), download(), download()]);
    assert.equal(readdirSync(cached('blobs')).length, 1);
  });

  it('has its small files downloaded by one of the ranks that share a cache', async () => {
    const repositories = await Promise.all([open(), open(), open()]);
    await Promise.all(repositories.map(({ fetch }) => fetch(['config.json'])));
    assert.deepEqual([server.downloads, readdirSync(cached('blobs')).length], [['config.json'], 1]);
  });

  it('has its weights downloaded by one of them, and hashed only then', async () => {
    const [path] = await Promise.all([download(), download(), download()]);
    assert.deepEqual(server.downloads, ['model.safetensors']);
    const blob = realpathSync(path);
    assert.equal(verifiedDigestOf(blob), createHash('sha256').update(weights).digest('hex'));
    appendFileSync(blob, '!');
    assert.equal(verifiedDigestOf(blob), undefined);
  });

  for (const acceptsRanges of [true, false])
    it(`has a large file downloaded over ${acceptsRanges ? 'several connections' : 'one, without ranges'}`, async () => {
      const large = new HubServer(env.HF_HOME);
      using _ = { [Symbol.dispose]: () => large.close() };
      large.acceptsRanges = acceptsRanges;
      const content = randomBytes(97 << 20);
      writeFileSync(join(env.HF_HOME, 'model.safetensors'), content);
      const repository = await open({ HF_ENDPOINT: await large.listen(), HF_HUB_CACHE: `${env.HF_HOME}-cache` });
      using _cache = { [Symbol.dispose]: () => rmSync(`${env.HF_HOME}-cache`, { recursive: true }) };
      const [path] = await repository.fetch(['model.safetensors']);
      assert.ok(readFileSync(path!).equals(content));
      // One request finds out whether the server accepts ranges.
      assert.equal(large.ranges.length + large.downloads.length, 1 + (acceptsRanges ? 3 : 1));
    });

  it('never caches a corrupt download', async () => {
    server.fault = (content, response) => response.end(content.fill(7, 3000, 3004));
    await assert.rejects(download(), /model.safetensors has a wrong checksum/);
    assert.deepEqual(readdirSync(cached('blobs')), []);
    await download();
  });

  it('leaves a usable cache if the download is killed, and removes the remains later @integration', async () => {
    server.fault = (content, response) => response.write(content.subarray(0, 1000));
    const script = `const { openRepository } = await import('${import.meta.resolve('./repository.ts')}');
      const { fetch } = await openRepository('test/llama', undefined, process.env);
      await fetch(['model.safetensors'], () => process.kill(process.pid, 'SIGKILL'));`;
    const child = spawn(process.execPath, ['--input-type=module', '-e', script], { env });
    assert.deepEqual(await once(child, 'exit'), [null, 'SIGKILL']);
    const remains = readdirSync(cached('blobs'));
    assert.deepEqual(remains.map(extname).sort(), ['.incomplete', '.lock']);
    for (const name of remains) utimesSync(cached('blobs', name), 0, 0);
    await download();
    assert.equal(readdirSync(cached('blobs')).length, 1);
  });
});

describe('planDownloads', () => {
  it('gives a pod several connections for each process but at most 48, for any number of large files and of processes', () => {
    const counts = [fc.integer({ min: 1, max: 200 }), fc.constantFrom(1, 2, 4, 8)] as const;
    const property = fc.property(...counts, (fileCount, count) => {
      const files = Array.from({ length: fileCount }, (_, name) => ({ name, bytes: 5e9 }));
      const connections = new Map<number, number>();
      for (let index = 0; index < count; index++) {
        const { filesAtOnce, downloads } = planDownloads(files, { index, count });
        assert.equal(new Set(downloads.map(({ file }) => file)).size, fileCount);
        for (const each of downloads.slice(0, filesAtOnce)) connections.set(each.file.name, each.connections);
      }
      const total = connections.values().reduce((sum, each) => sum + each);
      assert.ok(total >= Math.min(16, 5 * Math.min(count, fileCount)) && total <= 48, `${total} connections`);
    });
    fc.assert(property, {
      examples: [
        [16, 8],
        [9, 2],
      ],
    });
  });
});
