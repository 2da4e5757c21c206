import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { gzipSync } from 'node:zlib';
import { FileSystemStorage, systemCalls } from '../../io/storage/file-system.ts';
import { joinLocation } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import { S3Storage } from '../../io/storage/s3.ts';
import type { Storage } from '../../io/storage/storage.ts';
import { type S3Server, startS3Server } from '../../io/storage/testing/s3-server.ts';
import { trainedModel, writeModel } from '../../models/export/write-model.ts';
import { locateModel } from '../../models/hugging-face/locate-model.ts';
import { Saver } from './saver.ts';

const job = { namespace: 'team', name: 'sft' };
const run = { job: 'sft', program: 'causal-lm', workers: 1, globalBatchSize: 1, time: '2026-01-01T00:00:00Z' };
const history = { ...run, spans: [], validations: [] };

/** A model whose weights, config and tokenizer all hold `version`. */
function modelOf(version: number) {
  const mapping = { name: 'w', keys: ['w'], role: 'backbone' as const, layout: 'same' as const };
  const files = { 'tokenizer.json': gzipSync(JSON.stringify({ version })).toString('base64') };
  const pretrained = { source: undefined, adapterConfig: undefined, config: { version }, weights: [mapping], files };
  const layers = { topology: {}, weights: [{ name: 'w', layersName: 'w' }], pretrained };
  return { layers, state: { step: 1, tensors: [{ name: 'w', shape: [1], data: Float32Array.of(version) }] } };
}

function exportTo(folder: string, version: number, storage: Storage): Promise<void> {
  const { layers, state } = modelOf(version);
  return writeModel(folder, trainedModel(layers, state), ['huggingface'], storage);
}

const writeJson = (file: string, value: object, storage: Storage) =>
  storage.write(file, [Buffer.from(JSON.stringify(value))]);

/** Ends the job `uid-VERSION` as a worker does. */
async function finishJob(directory: string, version: number, storage: Storage): Promise<void> {
  const jobUid = `uid-${version}`;
  const handlers = { onSaved() {}, onFailure: assert.ifError };
  const saver = new Saver({ directory, jobUid, attempt: 1, keep: 1, storage, watch: (_, write) => write, ...handlers });
  const { layers, state } = modelOf(version);
  await saver.begin({ ...job, uid: jobUid });
  saver.setModel(layers, { tensors: [] });
  const { model } = await saver.writeModel(job, state, history);
  await writeJson(joinLocation(directory, jobUid, '1/result.json'), { final: { model } }, storage);
}

async function read(file: string, storage: Storage): Promise<Buffer> {
  const content = Buffer.alloc(4096);
  return content.subarray(0, await storage.read(file, 0, content));
}

/** Loads a folder, and returns the version that all its files must agree on. Undefined if it has no config. */
async function load(folder: string, storage: Storage): Promise<number | undefined> {
  if ((await storage.stat(joinLocation(folder, 'config.json'))) === undefined) return undefined;
  const versionIn = async (name: string) => JSON.parse(String(await read(joinLocation(folder, name), storage))).version;
  const weights = await read(joinLocation(folder, 'model.safetensors'), storage);
  const version = weights.readFloatLE(weights.length - 4);
  assert.deepEqual([await versionIn('config.json'), await versionIn('tokenizer.json')], [version, version]);
  return version;
}

const loadBase = async (directory: string, jobUid: string, storage: Storage) => {
  const name = joinLocation(directory, 'models/team/sft');
  return await load(await locateModel({ name, jobUid }, undefined, { storages: [storage] }), storage);
};

async function assertKeepsModels(directory: string, storage: Storage, hasLinks = false): Promise<void> {
  const latest = joinLocation(directory, 'models/team/sft');
  const adapters = { dpo: latest, other: 'owner/model' };
  const configOf = (name: string) => joinLocation(directory, 'models/team', name, 'adapter_config.json');
  await finishJob(directory, 1, storage);
  assert.equal(await load(joinLocation(directory, 'uid-1/model'), storage), hasLinks ? 1 : undefined);
  // The job has no best model, so this stands in for one.
  for (const folder of hasLinks ? [latest, joinLocation(directory, 'uid-1/model')] : [latest])
    await exportTo(joinLocation(folder, 'best'), 0.5, storage);
  for (const [name, base] of Object.entries(adapters))
    await writeJson(configOf(name), { base_model_name_or_path: base, r: 2 }, storage);
  await finishJob(directory, 2, storage);
  await finishJob(directory, 3, storage);

  assert.equal(await load(latest, storage), 3);
  for (const version of [1, 2, 3]) assert.equal(await loadBase(directory, `uid-${version}`, storage), version);
  assert.equal(await load(joinLocation(directory, 'uid-1/model/best'), storage), 0.5);
  for (const [name, base] of Object.entries({ ...adapters, dpo: joinLocation(directory, 'uid-1/model') }))
    assert.deepEqual(JSON.parse(String(await read(configOf(name), storage))), { base_model_name_or_path: base, r: 2 });
}

describe('A model that is replaced on a volume', function () {
  this.timeout(60_000);
  let root: string;
  let directory: string;
  beforeEach(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-replacing-'));
    directory = path.join(root, 'live');
  });
  afterEach(() => rmSync(root, { recursive: true }));

  /** Returns what a kill would leave before each rename, link or deletion of `act`, as copies of the directory. */
  async function leftByKills(act: (storage: Storage) => Promise<void>): Promise<string[]> {
    const copies: string[] = [];
    const afterCopying =
      <Paths extends string[]>(call: (...paths: Paths) => Promise<void>) =>
      (...paths: Paths) => {
        copies.push(path.join(root, `killed-${copies.length}`));
        cpSync(directory, copies.at(-1)!, { recursive: true, preserveTimestamps: true });
        return call(...paths);
      };
    const { rename, link, unlink } = systemCalls;
    const calls = { rename: afterCopying(rename), link: afterCopying(link), unlink: afterCopying(unlink) };
    await act(new FileSystemStorage({ timeoutMs: () => 30_000 }, { ...systemCalls, ...calls }));
    return [...copies, directory];
  }

  it("moves to its job's directory, where stages and their adapters find it", () =>
    assertKeepsModels(directory, defaultStorage, true));

  const withoutLinks = new FileSystemStorage(
    { timeoutMs: () => 30_000 },
    { ...systemCalls, link: () => Promise.reject(Object.assign(new Error('no links'), { code: 'EPERM' })) },
  );

  it('takes no space before it is replaced, on a volume without hard links', () =>
    assertKeepsModels(directory, withoutLinks));

  for (const [kind, storage] of Object.entries({ with: defaultStorage, without: withoutLinks }))
    it(`is kept under its own UID although that directory was deleted, ${kind} hard links`, async () => {
      for (const version of [1, 2]) await finishJob(directory, version, storage);
      rmSync(path.join(directory, 'uid-2'), { recursive: true });
      assert.equal(await loadBase(directory, 'uid-2', storage), 2);
      await finishJob(directory, 3, storage);
      for (const version of [1, 2, 3]) assert.equal(await loadBase(directory, `uid-${version}`, storage), version);
    });

  it('is kept for the latest result if its folder names no job, as after a rollback', async () => {
    await finishJob(directory, 1, withoutLinks);
    writeFileSync(path.join(directory, 'models/team/sft/index.html'), '<!doctype html>');
    await finishJob(directory, 2, withoutLinks);
    assert.equal(await load(path.join(directory, 'uid-1/model'), defaultStorage), 1);
  });

  it('is the old model, the new one or unloadable, wherever an export is killed', async () => {
    await exportTo(directory, 1, defaultStorage);
    const left = await leftByKills((storage) => exportTo(directory, 2, storage));
    const versions = await Array.fromAsync(left, (folder) => load(folder, defaultStorage));
    assert.deepEqual([...new Set(versions)], [1, undefined, 2]);
  });

  it('is never mixed or lost, wherever a job is killed, and the next attempt completes it', async () => {
    await finishJob(directory, 1, defaultStorage);
    const versions = new Set<number | undefined>();
    for (const left of await leftByKills((storage) => finishJob(directory, 2, storage))) {
      const latest = path.join(left, 'models/team/sft');
      versions.add(await load(latest, defaultStorage));
      assert.notEqual(await load(path.join(left, 'uid-1/model'), defaultStorage), 2);
      assert.equal(await loadBase(left, 'uid-1', defaultStorage), 1);
      await finishJob(left, 2, defaultStorage);
      assert.deepEqual([await load(latest, defaultStorage), await loadBase(left, 'uid-1', defaultStorage)], [2, 1]);
    }
    assert.deepEqual([...versions], [1, undefined, 2]);
  });
});

describe('A model that is replaced in S3 @e2e', function () {
  this.timeout(300_000);
  let server: S3Server;
  const open = (timeoutMs: number) => new S3Storage({ timeoutMs: () => timeoutMs }, server.config);
  before(async () => {
    server = await startS3Server();
  });
  after(() => server.close());
  afterEach(() => server.proxy.recover());

  it("moves to its job's directory, where stages and their adapters find it", () =>
    assertKeepsModels(`${server.url}/${randomUUID()}`, open(50_000)));

  it('stays whole if a small file cannot be sent, and does not load if a commit fails', async () => {
    const folder = `${server.url}/${randomUUID()}`;
    const storage = open(50_000);
    await exportTo(folder, 1, storage);
    server.proxy.fail('unavailable', { matches: /^PUT .*config\.json/ });
    await assert.rejects(exportTo(folder, 2, open(3000)), /HTTP 503/);
    assert.equal(await load(folder, storage), 1);
    server.proxy.fail('unavailable', { matches: /^POST .*tokenizer\.json\?uploadId/ });
    await assert.rejects(exportTo(folder, 2, open(3000)), /is incomplete and does not load; .* --overwrite$/);
    assert.equal(await load(folder, storage), undefined);
    server.proxy.recover();
    await exportTo(folder, 2, storage);
    assert.equal(await load(folder, storage), 2);
  });
});
