import assert from 'node:assert/strict';
import { cpSync, globSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { newestModel } from '../../worker/checkpoint/testing/newest-model.ts';
import { exportModel, loadModel } from '../../worker/inspect/model.ts';
import { S3Storage } from '../../worker/io/storage/s3.ts';
import { startS3Server } from '../../worker/io/storage/testing/s3-server.ts';
import { fixture, readSafetensors, relativeError } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import { HubServer } from '../../worker/models/hugging-face/testing/hub-server.ts';
import { writeLlama } from '../../worker/models/hugging-face/testing/write-llama.ts';
import { EmulatedGpuRig } from './emulated-gpu/rig.ts';
import { engineEnvOf } from './engine-env.ts';
import { complete, outputs, programNamed } from './outcomes.ts';
import { patience, range, type WorkerGroupOptions } from './worker-group.ts';

const xla = { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' };

describe('a LoRA job and its base model', function () {
  this.timeout(900_000);
  let rig: EmulatedGpuRig;
  beforeEach(() => {
    rig = new EmulatedGpuRig();
  });
  afterEach(() => rig.close());

  const at = (name: string) => path.join(rig.directory, name);
  const adapterOf = (job: string) => newestModel(at('checkpoints'), job, 'adapter_model.safetensors');
  const lora = (model: string, parameters = {}): WorkerGroupOptions => ({
    ...patience,
    program: programNamed('lora'),
    parameters: { model, ...parameters },
    worldSize: 1,
    globalBatchSize: 6,
  });
  const undisturbed = { jobUid: 'undisturbed', jobName: 'undisturbed' };
  async function failureOf(options: WorkerGroupOptions) {
    const workers = rig.start(options);
    const { code, termination } = await workers[0]!.ended;
    return { ...termination!, code };
  }

  it('writes at most four times its adapter for a checkpoint', async () => {
    writeLlama(at('base'), 256, 2);
    await complete(rig, { ...lora(at('base'), { rank: 16 }), steps: 1 });
    // The first checkpoint is the largest, since it includes what a job writes only once.
    const written = globSync(at('checkpoints/uid-1/**/*.safetensors')).filter((file) => !file.includes('best.'));
    const bytes = written.reduce((sum, file) => sum + statSync(file).size, 0);
    const ratio = bytes / statSync(adapterOf('job')).size;
    assert.ok(ratio > 3 && ratio <= 4, `it wrote ${ratio.toFixed(2)} times its adapter`);
  });

  it('refuses a file that has changed or is missing, loses nothing, and resumes from a copy @e2e @slow', async () => {
    writeLlama(at('base'), 128, 1);
    cpSync(at('base'), at('copy'), { recursive: true });
    const expected = await complete(rig, { ...lora(at('base')), ...undisturbed, steps: 4 });
    await complete(rig, { ...lora(at('base')), steps: 2 });
    const stored = () => globSync(at('checkpoints/uid-1/**/*.safetensors')).map((file) => readFileSync(file));
    const before = stored();
    const restart = { ...lora(at('base')), steps: 4, reached: { step: 2, checkpointStep: 2 } };

    // One bit, between the blocks that the fingerprint of a folder samples.
    const file = at('base/model.safetensors');
    const content = readFileSync(file);
    content[6000 + (content.length % 4)]! ^= 1;
    writeFileSync(file, content);
    const changed = await failureOf({ ...restart, attempt: 2 });
    assert.partialDeepStrictEqual(changed, { code: 2, reason: 'BaseModelChanged' });
    assert.match(
      changed.message,
      /step 2 .*base, the file model\.safetensors has changed.*checkpoint\.resumeFrom: job/,
    );
    rmSync(file);
    const missing = await failureOf({ ...restart, attempt: 3 });
    assert.partialDeepStrictEqual(missing, { code: 3, reason: 'BadWeights' });
    assert.match(missing.message, /base: it has no model\.safetensors.*checkpoint\.resumeFrom: job/);
    assert.deepEqual(stored(), before);

    const moved = { ...lora(at('copy')), steps: 4, jobUid: 'uid-2', checkpoint: { resumeFrom: 'job' } };
    const { workers, digest } = await complete(rig, moved);
    assert.match(outputs(workers), /from step 2 to 4/);
    assert.equal(digest, expected.digest);
    assert.deepEqual(globSync(at('checkpoints/*/frozen-*')), []);
  });

  it('is no start for another stage once the base model has changed @e2e @slow', async () => {
    writeLlama(at('base'), 128, 1);
    await complete(rig, { ...lora(at('base')), jobUid: 'first', jobName: 'first', steps: 1 });
    const file = at('base/model.safetensors');
    const content = readFileSync(file);
    writeFileSync(file, content.with(6000, content[6000]! ^ 1));
    const second = { ...lora('job:first'), steps: 1 };
    const refused = await failureOf(second);
    assert.partialDeepStrictEqual(refused, { code: 2, reason: 'BaseModelChanged' });
    assert.match(
      refused.message,
      /default\/first\/first was trained on \S+base, whose file model\.safetensors has changed/,
    );
    writeFileSync(file, content);
    await complete(rig, { ...second, attempt: 2 });
  });

  it('verifies the vision tower that a full fine-tuning copies, and resumes without hashing it again @e2e @slow', async () => {
    cpSync(fixture('gemma3-vision'), at('base'), { recursive: true });
    const job = lora(at('base'), { rank: 0 });
    await complete(rig, { ...job, steps: 1 });
    const file = at('base/model.safetensors');
    const content = readFileSync(file);
    const lastValueAt = content.length - 4;
    writeFileSync(file, content.with(lastValueAt, content[lastValueAt]! ^ 1));
    const failure = await failureOf({ ...job, steps: 2, attempt: 2 });
    assert.equal(failure.reason, 'ExportFailed');
    assert.match(failure.message, /the export copies are in \S+base, but its file model\.safetensors has changed/);

    const location = { name: fixture('gemma3-vision') };
    const { model } = await loadModel(at('checkpoints/uid-1/2/step-2.safetensors'), { location });
    await exportModel(at('exported'), model);
    const exported = await readSafetensors(at('exported/model.safetensors'));
    const original = await readSafetensors(fixture('gemma3-vision/model.safetensors'));
    assert.deepEqual(Object.keys(exported).sort(), Object.keys(original).sort());
    for (const name of Object.keys(original).filter((key) => key.startsWith('vision_tower.')))
      assert.deepEqual(exported[name], original[name]);
  });

  it('continues in a surviving pod without another download, while the Hub is down @e2e @slow', async () => {
    const hub = new HubServer(fixture('llama'));
    using _ = { [Symbol.dispose]: () => hub.close() };
    const env = { HF_ENDPOINT: await hub.listen(), HF_HOME: at('cache') };
    const job = { ...lora('test/llama'), worldSize: 2, steps: 1e6, everySteps: 5, rejoin: true, env };
    const workers = rig.start(job);
    await workers[0]!.waitForOutput(/wrote \S+step-\d+/);
    workers[1]!.signal('SIGKILL');
    hub.close();
    const replacement = rig.replace(workers, 1, { ...job, attempt: 2 });
    await replacement.waitForOutput(/from step [1-9]\d* to/);
    assert.equal(hub.downloads.filter((name) => name === 'model.safetensors').length, 1);
  });

  async function assertSameAdapter(tolerance: number): Promise<void> {
    const actual = await readSafetensors(adapterOf('job'));
    for (const [name, { data }] of Object.entries(await readSafetensors(adapterOf('undisturbed'))))
      assert.ok(relativeError(actual[name]!.data, data) < tolerance, name);
  }

  for (const [quantization, tags] of [
    ['nf4', '@native @slow'],
    ['fp8', '@long'],
  ])
    it(`resumes LoRA on ${quantization} with other shards, after the base has moved from the Hub to a folder ${tags}`, async () => {
      writeLlama(at('hub'), 64, 1);
      const hub = new HubServer(at('hub'));
      using _ = { [Symbol.dispose]: () => hub.close() };
      const env = { ...xla, HF_ENDPOINT: await hub.listen(), HF_HOME: at('cache') };
      const qlora = (model: string) => ({ ...lora(model, { quantization }), env });
      await complete(rig, { ...qlora('test/llama'), steps: 2, worldSize: 2, sharding: 'Full' });
      renameSync(at('hub'), at('folder'));
      const resumed = { jobUid: 'uid-2', checkpoint: { resumeFrom: 'job' }, worldSize: 3, sharding: 'Full' } as const;
      const { workers } = await complete(rig, { ...qlora(at('folder')), ...resumed, steps: 4 });
      assert.match(outputs(workers), /from step 2 to 4/);
      assert.deepEqual(globSync(at('checkpoints/*/frozen*')), []);
      await complete(rig, { ...qlora(at('folder')), ...undisturbed, steps: 4 });
      await assertSameAdapter(1e-3);
    });

  /** A job that gets its frozen weights from `initialWeights` stores them, and so has them in its state buffer. */
  async function assertSameAsFromStateBuffer(job: WorkerGroupOptions, width: number, layers: number): Promise<void> {
    const own = at('base');
    writeLlama(own, width, layers, 'BF16');
    const hub = new HubServer(own);
    using _ = { [Symbol.dispose]: () => hub.close() };
    const env = { ...job.env, HF_ENDPOINT: await hub.listen() };
    // With Full, only the first pod downloads from the Hub, whereas all share the reading of a folder.
    const envByWorker = range(3).map((pod) => ({ ...job.envByWorker?.[pod], HF_HOME: at(`cache-${pod}`) }));
    const common = { ...job, env, envByWorker, precision: 'BFloat16', deterministic: true, steps: 2 } as const;
    cpSync(own, at('copy'), { recursive: true });
    const streamed = await complete(rig, {
      ...lora(job.sharding === 'Full' && job.device === 'gpu' ? at('copy') : 'test/llama'),
      ...common,
    });
    assert.deepEqual(globSync(at('checkpoints/*/frozen-*')), []);
    const { model } = await loadModel(at('checkpoints/uid-1/1/step-2.safetensors'), { location: { name: own } });
    const tensors = new Map(model.base!.tensors.map((tensor) => [tensor.name, tensor]));
    await exportModel(at('frozen'), { ...model, tensors }, ['safetensors']);
    const initialWeights = at('frozen/model.safetensors');
    const stored = await complete(rig, { ...lora(own, { initialWeights }), ...common, ...undisturbed });
    assert.notDeepEqual(globSync(at('checkpoints/*/frozen-*')), []);
    assert.equal(streamed.digest, stored.digest);
  }

  it('trains on the same weights in bfloat16 if they pass through no state buffer @native @slow', () =>
    assertSameAsFromStateBuffer({ worldSize: 2, env: xla }, 64, 1));

  it('does so with shards that the first of three pods reads @long', () =>
    assertSameAsFromStateBuffer({ worldSize: 3, sharding: 'Full', env: xla }, 64, 1));

  for (const sharding of ['None', 'Full'] as const)
    it(`does so in several rounds, on three emulated GPUs with ${sharding} @long`, async () => {
      const job = await rig.onGpus({ worldSize: 3, sharding }, { delayMs: 0 });
      await assertSameAsFromStateBuffer(job, 2048, sharding === 'Full' ? 4 : 2);
    });

  it("trains on the weights of rank 0 if another pod's copy differs @long", async () => {
    writeLlama(at('hub'), 64, 1);
    const hub = new HubServer(at('hub'));
    using _ = { [Symbol.dispose]: () => hub.close() };
    const envByWorker = range(2).map((pod) => ({ HF_HOME: at(`cache-${pod}`) }));
    const job = {
      ...lora('test/llama'),
      worldSize: 2,
      steps: 2,
      env: { HF_ENDPOINT: await hub.listen() },
      envByWorker,
    };
    const expected = await complete(rig, { ...job, ...undisturbed });
    rmSync(at('cache-1'), { recursive: true });
    cpSync(at('cache-0'), at('cache-1'), { recursive: true, verbatimSymlinks: true });
    const [copy] = globSync(at('cache-1/**/model.safetensors')) as [string];
    writeFileSync(copy, new Uint8Array(readFileSync(copy)).fill(0, -4096));
    assert.equal((await complete(rig, job)).digest, expected.digest);
  });

  it("resumes DPO on another job's adapter with Hybrid, and downloads once in each of two pods @long", async () => {
    const hub = new HubServer(fixture('llama3'));
    using _ = { [Symbol.dispose]: () => hub.close() };
    const env = { ...xla, HF_ENDPOINT: await hub.listen() };
    const rows = range(24).map((at) => ({ prompt: `after ${at}`, chosen: ` ${at + 1}`, rejected: ' none' }));
    writeFileSync(at('pairs.jsonl'), rows.map((row) => JSON.stringify(row)).join('\n'));
    const common = {
      ...patience,
      env,
      globalBatchSize: 4,
      envByWorker: range(2).map((pod) => ({ HF_HOME: at(`${pod}`) })),
    };
    await complete(rig, { ...lora('test/llama'), ...common, jobUid: 'sft', jobName: 'sft', steps: 3 });
    const settings = { sequenceLength: 16, lora: {}, learningRate: 1e-2, lrSchedulerType: 'constant' };
    const dpo = {
      ...common,
      program: { builtin: 'dpo' },
      parameters: { model: 'job:sft', data: at('pairs.jsonl'), ...settings },
      worldSize: 4,
      processesPerWorker: 2,
      sharding: 'Hybrid',
    } as const;
    await complete(rig, { ...dpo, steps: 2 });
    const { workers, digest } = await complete(rig, { ...dpo, steps: 4, attempt: 2 });
    assert.match(outputs(workers), /from step 2 to 4/);
    assert.equal(digest, (await complete(rig, { ...dpo, ...undisturbed, steps: 4 })).digest);
    assert.equal(hub.downloads.filter((name) => name.endsWith('.safetensors')).length, 4);
    const { frozen, base } = (await loadModel(at('checkpoints/uid-1/2/step-4.safetensors'))).model;
    // The reference has the matrices A and B for the queries and values of two layers.
    assert.equal(frozen!.size - base!.tensors.length, 8);
  });

  it('saves within its grace period after SIGTERM at step 10, if the storage accepts 5 MB/s @long', async () => {
    const s3 = await startS3Server();
    await using _ = { [Symbol.asyncDispose]: () => s3.close() };
    writeLlama(at('base'), 1024, 2);
    const storage = new S3Storage({ timeoutMs: () => 60_000 }, s3.config);
    for (const name of ['config.json', 'model.safetensors'])
      await storage.write(`${s3.url}/base/${name}`, [readFileSync(at(`base/${name}`))]);
    s3.proxy.uploadBytesPerSecond = 5e6;
    const job = {
      ...lora(`${s3.url}/base`),
      worldSize: 2,
      sharding: 'Full',
      deterministic: true,
      gracePeriodSeconds: 120,
      checkpointDirectory: `${s3.url}/training`,
      env: { ...xla, ...s3.env },
    } as const;

    const workers = rig.start({ ...job, steps: 1e6 });
    await workers[0]!.waitForOutput(/from step 0 to/);
    while (JSON.parse((await workers[0]!.get('/status')).text).step < 10) await sleep(20);
    for (const worker of workers) worker.signal('SIGTERM');
    const [exit] = await Promise.all(workers.map(({ ended }) => ended));
    const [, step] = /stopped after step (\d+), with all ranks/.exec(exit!.termination!.message) ?? [];
    assert.ok(Number(step) >= 10, outputs(workers));
    // The grace period would forgive a copy of this model, but not that of a large one.
    assert.ok(s3.proxy.throttledBytes < statSync(at('base/model.safetensors')).size / 10, `${s3.proxy.throttledBytes}`);

    s3.proxy.uploadBytesPerSecond = Infinity;
    const steps = Number(step) + 2;
    const resumed = await complete(rig, { ...job, steps, attempt: 2 });
    assert.match(outputs(resumed.workers), new RegExp(`from step ${step} to ${steps}`));
    assert.equal(resumed.digest, (await complete(rig, { ...job, ...undisturbed, steps })).digest);
    const exported = (await s3.contents()).objects.filter((name) => /^training\/models\/.*\.safetensors$/.test(name));
    assert.ok(exported.includes('training/models/default/job/uid-1/best/adapter_model.safetensors'));
    assert.ok(!exported.some((name) => name.endsWith('/model.safetensors')), exported.join());
  });
});
