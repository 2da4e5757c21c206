import assert from 'node:assert/strict';
import { existsSync, globSync, mkdtempSync, readFileSync, symlinkSync, truncateSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { safetensorsHeader } from '../../worker/checkpoint/format.ts';
import { byteChunks } from '../../worker/checkpoint/state-buffer.ts';
import { newestModel } from '../../worker/checkpoint/testing/newest-model.ts';
import { S3Storage } from '../../worker/io/storage/s3.ts';
import { startS3Server } from '../../worker/io/storage/testing/s3-server.ts';
import { readSafetensors, relativeError } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import { HubServer } from '../../worker/models/hugging-face/testing/hub-server.ts';
import { engineEnvOf } from './engine-env.ts';
import { complete, outputs, programNamed } from './outcomes.ts';
import { range, type WorkerGroupOptions, WorkerRig } from './worker-group.ts';

const env = { ...engineEnvOf(process.env), HAYATE_ENGINE: 'xla' };

describe('workers with a sharded state @native', function () {
  this.timeout(300_000);
  let rig: WorkerRig;
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(() => rig.close());

  /** As in a cluster with checkpoint.volumeClaimName. */
  const volumeOnRank0 = () =>
    range(3).map((worker) => ({ HAYATE_VOLUME: worker === 0 ? rig.directory : `${rig.directory}/pod` }));
  const files = (pattern: string) => globSync(`${rig.directory}/checkpoints/${pattern}`).sort();
  const exported = (name: string, folder = '') =>
    readFileSync(newestModel(`${rig.directory}/checkpoints`, name, path.join(folder, 'model.safetensors')));

  it('save through rank 0 if only it has the volume, and pass over a truncated shard @slow', async () => {
    const job: WorkerGroupOptions = { worldSize: 2, steps: 8, everySteps: 5, env, envByWorker: volumeOnRank0() };
    const first = await complete(rig, { ...job, sharding: 'Optimizer' });
    assert.match(outputs(first.workers), /rank 1 cannot write to checkpoint.directory .* pass through rank 0/);
    assert.equal(files('uid-1/1/step-*.shard-*').length, 4);
    assert.ok(!existsSync(`${rig.directory}/pod`));

    const [damaged = ''] = files('uid-1/1/step-8.shard-1-of-2.*');
    truncateSync(damaged, 100);
    const second = await complete(rig, { ...job, sharding: 'Optimizer', attempt: 2 });
    assert.ok(outputs(second.workers).includes(`is not used: shard ${path.basename(damaged)}: truncated`));
    assert.match(outputs(second.workers), /from step 5 to 8/);
    assert.equal(second.digest, first.digest);
    assert.ok(!existsSync(damaged));
  });

  it('report the shards that other pods read through rank 0 as progress of the startup @slow', async () => {
    const parameters = { layers: 2, width: 1024 };
    const job = { program: programNamed('large-state'), parameters, worldSize: 2, env, envByWorker: volumeOnRank0() };
    await complete(rig, { ...job, sharding: 'Optimizer', steps: 1 });
    const { workers } = await complete(rig, { ...job, sharding: 'Optimizer', steps: 2, attempt: 2 });
    // Rank 0 itself holds half of the 8 MiB of weights and of Adam's 16 MiB.
    assert.match(workers[0]!.output, /reading the checkpoint: 24.0 MiB of 24.0 MiB/);
    assert.match(workers[0]!.output, /exporting the model: 16.0 MiB of 16.0 MiB/);
  });

  it('refuse weights that span pods without shared storage, before the model is built', async () => {
    const module = path.join(rig.directory, 'slow.mjs');
    writeFileSync(module, 'await new Promise((resolve) => setTimeout(resolve, 3_600_000));');
    const workers = rig.start({
      program: { module },
      worldSize: 2,
      sharding: 'Full',
      env,
      envByWorker: volumeOnRank0(),
    });
    const { code, termination } = await workers[0]!.ended;
    assert.deepEqual([code, termination?.reason], [2, 'StorageNotShared'], outputs(workers));
    assert.match(termination!.message, /rank 1 cannot write to checkpoint.directory .* s3:\/\/ URL/);
  });

  it('start from the weights of an earlier job, or of a file, that only rank 0 can read @linux @long', async () => {
    const shards = path.join(rig.directory, 'tokens.bin');
    writeFileSync(
      shards,
      Uint16Array.from({ length: 1024 }, (_, at) => (at * at) % 7),
    );
    const job = { program: programNamed('from-s3'), steps: 2, globalBatchSize: 4, env, envByWorker: volumeOnRank0() };
    await complete(rig, { ...job, parameters: { shards }, worldSize: 1, jobName: 'first' });
    const trainFrom = async (from: string, name: string, options: WorkerGroupOptions) => {
      const { workers } = await complete(rig, {
        ...job,
        parameters: { shards, from },
        jobUid: name,
        jobName: name,
        ...options,
      });
      assert.equal(outputs(workers).includes('pass through rank 0'), name !== 'whole');
      return Object.values(
        await readSafetensors(newestModel(`${rig.directory}/checkpoints`, name, 'model.safetensors')),
      )[0]!.data;
    };
    const expected = await trainFrom('job:first', 'whole', { worldSize: 1 });
    const hybrid = await trainFrom('job:first', 'hybrid', { worldSize: 4, processesPerWorker: 2, sharding: 'Hybrid' });
    // Only the first worker has this file in its working directory.
    const elsewhere = mkdtempSync(`${rig.directory}/elsewhere-`);
    symlinkSync(`${rig.directory}/reports`, `${elsewhere}/reports`);
    const file = '/proc/self/cwd/checkpoints/models/default/first/uid-1/model.safetensors';
    const optimizer = await trainFrom(file, 'optimizer', {
      worldSize: 2,
      sharding: 'Optimizer',
      cwdByWorker: [rig.directory, elsewhere],
    });
    for (const actual of [hybrid, optimizer]) assert.ok(relativeError(actual, expected) < 1e-5);
  });

  it('download each value of a PyTorch file and of a checkpoint once from S3 @slow', async () => {
    // More than one read of the file, and than one block of a shard.
    const [inputs, outputs] = [2050, 2100];
    const weight = Float32Array.from({ length: outputs * inputs }, (_, at) => at);
    const s3 = await startS3Server();
    try {
      const [from, storage] = [`${s3.url}/pytorch.safetensors`, new S3Storage({ timeoutMs: () => 60_000 }, s3.config)];
      const header = safetensorsHeader([{ name: 'fc.weight', shape: [outputs, inputs] }], {});
      await storage.write(from, [header, ...byteChunks(weight)]);
      const job: WorkerGroupOptions = {
        program: programNamed('from-pytorch'),
        parameters: { from, inputs, outputs },
        sharding: 'Full',
        globalBatchSize: 6,
        checkpoint: { directory: s3.url },
        env: { ...env, ...s3.env },
      };
      const assertDownloadedOnce = (pattern: RegExp) => {
        const downloads = s3.proxy.downloads.splice(0).filter(({ path }) => pattern.test(path));
        const headerBytes = downloads.reduce((sum, { bytes }) => sum + bytes, 0) - weight.byteLength;
        assert.ok(headerBytes > 0 && headerBytes < 8000, `${headerBytes} bytes more than the values`);
      };
      await complete(rig, { ...job, worldSize: 2, processesPerWorker: 2, steps: 1 });
      assertDownloadedOnce(/pytorch/);
      await complete(rig, { ...job, worldSize: 3, steps: 2, attempt: 2 });
      assertDownloadedOnce(/step-1\.shard/);

      const kernel = new Float32Array(weight.length);
      const file = `${s3.url}/models/default/job/uid-1/model.safetensors`;
      await storage.read(file, (await storage.stat(file))!.bytes - kernel.byteLength, new Uint8Array(kernel.buffer));
      assert.ok(kernel.every((value, at) => value === (at % outputs) * inputs + Math.floor(at / outputs)));
    } finally {
      await s3.close();
    }
  });

  it('name a rank that is killed while the others send and forward its pieces @long', async () => {
    const [inputs, outputs] = [2050, 2100];
    const header = safetensorsHeader([{ name: 'fc.weight', shape: [outputs, inputs] }], {});
    const folder = mkdtempSync(`${rig.directory}/model-`);
    writeFileSync(`${folder}/model.safetensors`, Buffer.concat([header, Buffer.alloc(4 * inputs * outputs)]));
    const hub = new HubServer(folder);
    try {
      const from = `${await hub.listen()}/test/fc/resolve/main/model.safetensors`;
      const job = { program: programNamed('from-pytorch'), parameters: { from, inputs, outputs }, env };
      const workers = rig.start({ ...job, worldSize: 5, sharding: 'Full', startupSeconds: 250 });
      // Rank 2 reads most of the file, and reaches rank 4 through rank 3.
      const killOnValues: HubServer['fault'] = (content, response) => {
        if (content.length > 2 ** 23) workers[4]!.signal('SIGKILL');
        else hub.fault = killOnValues;
        response.end(content);
      };
      hub.fault = killOnValues;
      for (const worker of workers.slice(0, 4)) {
        const { termination } = await worker.ended;
        assert.deepEqual([termination?.class, termination?.blamedRank], ['peerLost', 4], worker.output);
      }
    } finally {
      hub.close();
    }
  });

  it('keep the best model, and hand it to a job that resumes at another world size @slow', async () => {
    const job = { program: programNamed('overfitting'), worldSize: 2, env };
    await complete(rig, { ...job, sharding: 'Full', steps: 10, jobName: 'first' });
    const checkpoint = { resumeFrom: 'first' };
    const next: WorkerGroupOptions = { ...job, sharding: 'Full', worldSize: 3, steps: 15, jobUid: 'uid-2', checkpoint };
    assert.match(outputs((await complete(rig, next)).workers), /from step 10 to 15/);
    assert.deepEqual(exported('job', 'best'), exported('first', 'best'));
    assert.notDeepEqual(exported('job', 'best'), exported('job'));
  });
});
