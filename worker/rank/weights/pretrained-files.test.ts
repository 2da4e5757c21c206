import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { encodeCheckpoint } from '../../checkpoint/format.ts';
import { attemptDirectory, checkpointName } from '../../checkpoint/job-directory.ts';
import type { SavedModel, TensorSpec } from '../../graph/saved-model.ts';
import { openRepository } from '../../models/hugging-face/repository.ts';
import { fixture } from '../../models/hugging-face/testing/fine-tune.ts';
import { commit, HubServer } from '../../models/hugging-face/testing/hub-server.ts';
import type { Context } from '../context.ts';
import { Downloads } from './downloads.ts';
import { PretrainedFiles } from './pretrained-files.ts';

describe('the files of a model on the Hub', () => {
  const weights = { kind: 'pretrained', source: { name: 'test/llama', commit } } as const;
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
  let warnings: string[] = [];
  /** Ranks other than 0 get the answer that rank 0 gave last. */
  async function prefetch(
    rank: number,
    checkpoint = {},
    { isReferenced = false, sharding = 'Auto', parameters = {} } = {},
  ) {
    const training = { steps: 1, parameters, program: { builtin: 'causal-lm' } };
    const job = {
      rank,
      processesPerWorker: 1,
      job: { uid: 'u', namespace: 'default', name: 'job' },
      memory: { sharding },
    };
    const config = { ...job, checkpoint: { directory: folder, ...checkpoint }, training };
    warnings = [];
    const log = { warn: (message: string) => void warnings.push(message) };
    const context = { config, log, environment: {}, stopping: new AbortController().signal } as Context;
    const downloads = new Downloads(context, () => {});
    await downloads.begin({ allGather: async (_, own) => [(jobState = own || jobState)] });
    const files = new PretrainedFiles(context, { ...weights, isReferenced }, downloads, () => {});
    if ('lora' in parameters) downloads.opened(files.source!, 'model');
    await files.prefetch();
    await downloads.settled();
    return files;
  }
  const downloaded = () => hub.downloads.filter((name) => name.endsWith('.safetensors')).sort();

  it('are downloaded once, by rank 0, and read by the ranks that have its cache', async () => {
    jobState = JSON.stringify({ isNew: true });
    const peer = await prefetch(1);
    assert.deepEqual([downloaded(), peer.hasBaseModel], [[], false]);
    await prefetch(0);
    const names = downloaded();
    await (await prefetch(0)).fetch();
    assert.deepEqual([downloaded(), names.length], [names, 2]);
    assert.equal(peer.hasBaseModel, true);
    process.env['HF_HUB_CACHE'] = `${folder}/of-another-pod`;
    assert.equal(peer.hasBaseModel, false);
  });

  it('are downloaded by the other pods too if they have a copy of the frozen weights', async () => {
    jobState = JSON.stringify({ isNew: true });
    await prefetch(1, {}, { isReferenced: true, sharding: 'Full' });
    assert.deepEqual(downloaded(), []);
    await prefetch(1, {}, { isReferenced: true });
    assert.equal(downloaded().length, 2);
  });

  it('are downloaded by the other pods of a new job with LoRA before its step is traced', async () => {
    jobState = JSON.stringify({ isNew: true });
    await prefetch(1, {}, { parameters: { lora: {} } });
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
    await files.fetch();
    assert.equal(downloaded().length, 2);
  });

  /** Writes a checkpoint of the job named `earlier`, with or without a reference to a base model that has moved. */
  function writeEarlierJob(referenced: TensorSpec[]): void {
    const attempt = attemptDirectory({ directory: folder, jobUid: 'e', attempt: 1 });
    mkdirSync(attempt, { recursive: true });
    writeFileSync(`${folder}/e/job.json`, JSON.stringify({ uid: 'e', namespace: 'default', name: 'earlier' }));
    const schedule = { globalBatchSize: 1, batchSize: 1, totalUpdates: 9 };
    const identity = { aspects: {}, baseFiles: [], builtin: '', program: [], parameters: {}, schedule };
    const model = { topology: {}, weights: [], pretrained: { source: { name: 'former/llama', commit }, weights: [] } };
    const extras = { identity, referenced, model: model as unknown as SavedModel };
    const chunks = encodeCheckpoint('e', { step: 5, tensors: [] }, [], extras);
    writeFileSync(`${attempt}/${checkpointName(5)}`, Buffer.concat(chunks));
  }

  it('are downloaded by every pod if the checkpoint of resumeFrom refers to a base model, and only then', async () => {
    const resuming = { resumeFrom: 'earlier' };
    writeEarlierJob([]);
    await prefetch(0, resuming, { isReferenced: true });
    assert.deepEqual(downloaded(), []);
    writeEarlierJob([{ name: 'w', shape: [2] }]);
    await prefetch(0, resuming, { isReferenced: true });
    assert.equal(downloaded().length, 2);
    process.env['HF_HUB_CACHE'] = `${folder}/of-another-pod`;
    await prefetch(1, resuming, { isReferenced: true });
    assert.equal(downloaded().length, 4);
  });

  it('are left to the other pods, with a warning, by a pod whose download fails', async () => {
    jobState = JSON.stringify({ isNew: true });
    hub.token = 'secret';
    await prefetch(1, {}, { isReferenced: true });
    assert.match(warnings.join(), /^this pod cannot download test\/llama, so other pods send it the weights: .*gated/);
  });

  it('fail the attempt if their checksum is wrong', async () => {
    await (await openRepository('test/llama', commit, process.env)).fetch(['model.safetensors.index.json']);
    hub.fault = (content, response) => response.end(Buffer.from(content).fill(1, 100, 101));
    await assert.rejects(prefetch(0), { code: 'DataUnavailable', message: /wrong checksum/ });
  });
});
