import assert from 'node:assert/strict';
import { cpSync, globSync, mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { copyBest, relinkBest } from '../../worker/checkpoint/best.ts';
import { defaultStorage } from '../../worker/io/storage/open-storage.ts';
import { readModel } from '../../worker/models/files/read-model.ts';
import { readWeights } from '../../worker/models/files/read-weights.ts';
import { materialize } from '../../worker/models/files/testing/materialize.ts';
import { exportTo, fixtures, hayate } from './saved-jobs.ts';

// Hayate 0.7.0 wrote the checkpoints and the export in inner-layers/. They have the program's digest, so never edit it.
const saved = path.join(import.meta.dirname, 'inner-layers');
const root = path.resolve(import.meta.dirname, '../..');

async function weightsIn(checkpoint: string): Promise<Record<string, number[]>> {
  const { tensors } = (await readModel(checkpoint, defaultStorage)).model;
  return Object.fromEntries(
    await Array.fromAsync(tensors, async ([name, each]) => [name, [...(await materialize(each)).data]]),
  );
}

describe('Files of format 1 with weights inside wrappers and custom layers', () => {
  let work: string;
  const [uid] = readdirSync(path.join(saved, 'checkpoints')) as [string];
  const volume = (...parts: string[]) => path.join(work, '.hayate/volume/checkpoints', ...parts);
  beforeEach(() => {
    work = mkdtempSync(path.join(tmpdir(), 'hayate-inner-'));
    cpSync(saved, work, { recursive: true });
    cpSync(path.join(saved, 'checkpoints'), volume(), { recursive: true });
  });
  afterEach(() => rmSync(work, { recursive: true, force: true }));

  it('resume with every weight in its place, and with initial values for those that they lack', async () => {
    const before = await weightsIn(volume(uid, '1/step-3.safetensors'));
    await exportTo(root, path.join(work, 'before'), volume(uid, '1/step-3.safetensors'));
    await hayate(root, work, 'run', 'blocks.yaml', '--set', `checkpoint.resumeFrom=${uid}`);
    rmSync(volume(uid), { recursive: true });

    const [checkpoint] = globSync(volume('*/1/step-3.safetensors')) as [string];
    const { 'block/kernel': kernel, 'block/bias': bias, ...unchanged } = before;
    assert.deepEqual(await weightsIn(checkpoint), {
      ...unchanged,
      'block/kernel': Array.from({ length: 36 }, (_, at) => Number(at % 7 === 0)),
      'block/bias': Array(6).fill(0),
      'block/moving_mean': Array(6).fill(0),
      'block/moving_variance': Array(6).fill(1),
      'block/kernel_2': kernel,
      'block/bias_2': bias,
    });
  });

  it('pass their best model on to a job that freezes other weights', async () => {
    const best = volume(uid, '1/best.safetensors');
    const before = await weightsIn(best);
    const job = { directory: volume(), jobUid: 'next', attempt: 1, storage: defaultStorage };
    await copyBest(best, job);
    await relinkBest(new Map([['frames/gamma', '0'.repeat(64)]]), job);
    rmSync(volume(uid), { recursive: true });
    assert.deepEqual(await weightsIn(volume('next/1/best.safetensors')), before);
  });

  it('are refused as initial weights if a name could mean two weights of a custom layer', async () => {
    const program = `import program from './blocks.js';
      export default { ...program, initialWeights: './export/model.safetensors', randomWeights: ['*'] };`;
    await defaultStorage.write(path.join(work, 'next.js'), [Buffer.from(program)]);
    await assert.rejects(
      hayate(root, work, 'validate', 'blocks.yaml', '--set', 'training.program.module=./next.js'),
      /block\/kernel could be the weight of another inner layer/,
    );
  });

  it('give the layers of a partly frozen wrapper their current names, as a checkpoint and as an export', async () => {
    const all = globSync(path.join(fixtures, '0.7.0/checkpoints/*/1/step-3.safetensors'));
    const nested = all.find((file) => file.includes('045b6818')) as string;
    const before = await weightsIn(nested);
    mkdirSync(path.join(work, 'exported'));
    await hayate(root, work, 'export', nested, '--output', 'exported');
    const exported = globSync(path.join(work, 'exported/*/model.{json,safetensors}'));
    assert.equal(exported.length, 2);
    for (const file of [nested, ...exported]) {
      const tensors = new Map((await readWeights(file, work)).map((tensor) => [tensor.name, tensor]));
      const valuesOf = async (name: string) => [...(await materialize(tensors.get(`timedistributed1/${name}`)!)).data];
      // The first layer is the frozen one, which format 1 numbered last.
      assert.deepEqual(await valuesOf('kernel'), before['timedistributed1/kernel_2'], file);
      assert.deepEqual(await valuesOf('kernel_2'), before['timedistributed1/kernel'], file);
    }
  });
});
