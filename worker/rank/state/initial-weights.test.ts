import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { attemptDirectory, checkpointName } from '../../checkpoint/job-directory.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { openRepository } from '../../models/hugging-face/repository.ts';
import { fixture } from '../../models/hugging-face/testing/fine-tune.ts';
import { commit, HubServer } from '../../models/hugging-face/testing/hub-server.ts';
import type { Context } from '../context.ts';
import { Downloads } from './downloads.ts';
import { PretrainedFiles } from './initial-weights.ts';

describe('the files of a model on the Hub', () => {
  const weights = { kind: 'pretrained', source: { name: 'test/llama', commit }, names: new Set(['w']) } as const;
  const before = process.env;
  let [hub, folder] = [new HubServer(''), ''];
  beforeEach(async () => {
    [hub, folder] = [new HubServer(fixture('llama3')), mkdtempSync(`${tmpdir()}/hayate-hub-`)];
    process.env = { ...before, HF_ENDPOINT: await hub.listen(), HF_HUB_CACHE: `${folder}/hub` };
  });
  afterEach(() => {
    process.env = before;
    hub.close();
    rmSync(folder, { recursive: true });
  });
  let jobState = '';
  /** Ranks other than 0 get the answer that rank 0 gave last. */
  async function prefetch(rank: number, checkpoint = {}, { isReferenced = false, sharding = 'Auto' } = {}) {
    const job = {
      rank,
      processesPerWorker: 1,
      job: { uid: 'u', namespace: 'default', name: 'job' },
      memory: { sharding },
    };
    const config = { ...job, checkpoint: { directory: folder, ...checkpoint }, training: { steps: 1 } };
    const context = { config, environment: {}, stopping: new AbortController().signal } as Context;
    const downloads = new Downloads(context, () => {});
    await downloads.begin({ allGather: async (_, own) => [(jobState = own || jobState)] });
    const files = new PretrainedFiles(context, { ...weights, isReferenced }, downloads, () => {});
    await files.prefetch();
    await downloads.settled();
    return files;
  }
  const downloaded = () => hub.downloads.filter((name) => name.endsWith('.safetensors')).sort();
  const stateOf = (name: string): TrainingState => ({
    step: 0,
    tensors: [{ name, shape: [2], shard: { index: 1, count: 2 }, data: new Float32Array(1) }],
  });

  it('are downloaded once, by rank 0, and read by the ranks that have its cache and need them', async () => {
    jobState = JSON.stringify({ isNew: true });
    const peer = await prefetch(1);
    assert.deepEqual(downloaded(), []);
    await prefetch(0);
    const names = downloaded();
    const files = await (await prefetch(0)).fetch();
    assert.deepEqual([files.map(({ name }) => name).sort(), downloaded(), names.length], [names, names, 2]);
    assert.equal(peer.canShareReading(files, stateOf('w')), true);
    assert.equal(peer.canShareReading(files, stateOf('adapter')), false);
    process.env['HF_HUB_CACHE'] = `${folder}/of-another-pod`;
    assert.equal(peer.canShareReading(files, stateOf('w')), false);
  });

  it('are downloaded by the other pods too if they have a copy of the frozen weights', async () => {
    jobState = JSON.stringify({ isNew: true });
    await prefetch(1, {}, { isReferenced: true, sharding: 'Full' });
    assert.deepEqual(downloaded(), []);
    await prefetch(1, {}, { isReferenced: true });
    assert.equal(downloaded().length, 2);
  });

  it('are downloaded from the start of a restart whose checkpoint refers to them', async () => {
    jobState = JSON.stringify({ isNew: false, referenced: weights.source });
    await prefetch(1);
    assert.equal(downloaded().length, 2);
  });

  it('are not downloaded by a job that resumes, until it asks for them', async () => {
    await prefetch(0, { resumeFrom: 'other' });
    const attempt = attemptDirectory({ directory: folder, jobUid: 'u', attempt: 1 });
    mkdirSync(attempt, { recursive: true });
    writeFileSync(`${attempt}/${checkpointName(5)}`, '');
    const files = await prefetch(0);
    assert.deepEqual(downloaded(), []);
    assert.deepEqual((await files.fetch()).map(({ name }) => name).sort(), downloaded());
  });

  it('fail the attempt if their checksum is wrong', async () => {
    await (await openRepository('test/llama', commit, process.env)).fetch(['model.safetensors.index.json']);
    hub.fault = (content, response) => response.end(Buffer.from(content).fill(1, 100, 101));
    await assert.rejects(prefetch(0), { code: 'DataUnavailable', message: /wrong checksum/ });
  });
});
