import assert from 'node:assert/strict';
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { digestState } from '../checkpoint/digest.ts';
import { encodeCheckpoint } from '../checkpoint/format.ts';
import { writeFrozen } from '../checkpoint/frozen.ts';
import { defaultStorage } from '../storage/open-storage.ts';
import { matchMessages } from './initial-weights.ts';
import { loadPretrainedWeights, matchPretrainedWeights, type WeightSourceContext } from './pretrained-weights.ts';

const tensor = (name: string, number: number) => ({ name, shape: [1], data: Float32Array.of(number) });

describe('weights of an earlier job', () => {
  let context: WeightSourceContext;
  before(async () => {
    const checkpoints = await mkdtemp(path.join(tmpdir(), 'hayate-earlier-'));
    context = { program: '/', checkpoints, job: { namespace: 'team', uid: 'new' } };
    const folder = path.join(checkpoints, 'old', '1');
    await mkdir(folder, { recursive: true });
    const job = { namespace: 'team', name: 'base', uid: 'old' };
    await writeFile(path.join(checkpoints, 'old', 'job.json'), JSON.stringify(job));
    const names = ['head/bias', 'stem/bias'].map((name) => ({ name, layersName: name }));
    const model = { topology: {}, weights: names };
    for (const step of [9, 10]) {
      const slot = tensor('head/bias/momentum', 7);
      const state = { step, tensors: [tensor('head/bias', step), slot], frozen: [tensor('stem/bias', 1)] };
      const { tensors } = await digestState(state);
      await writeFrozen(state.frozen, { directory: checkpoints, jobUid: 'old' }, defaultStorage);
      await writeFile(
        path.join(folder, `step-${step}.safetensors`),
        encodeCheckpoint('old', state, tensors, { model }),
      );
    }
  });
  after(() => rm(context.checkpoints, { recursive: true }));

  it('come from its last checkpoint, with frozen weights and without optimizer state', async () => {
    assert.deepEqual(await loadPretrainedWeights('job:base', context), [
      tensor('head/bias', 10),
      tensor('stem/bias', 1),
    ]);
  });

  it('come from the previous checkpoint if the last is damaged, and the report says so', async () => {
    const damaged = path.join(context.checkpoints, 'old/1/step-11.safetensors');
    await writeFile(damaged, 'damaged');
    const model = { topology: {}, weights: [{ name: 'head/bias', layersName: 'head/bias' }] };
    const layout = { tensors: [tensor('head/bias', 0)] };
    const match = await matchPretrainedWeights({ source: 'job:base', context }, layout, model);
    await rm(damaged);
    assert.equal(match.checkpoint?.step, 10);
    assert.match(matchMessages(match, 'job:base')[1]!, /those of step 10, because \S+step-11.safetensors is unusable/);
  });

  it('are reported as missing, with the directory that was searched', async () => {
    const elsewhere = { ...context, job: { namespace: 'other', uid: 'new' } };
    await assert.rejects(
      loadPretrainedWeights('job:base', elsewhere),
      /no earlier job base of namespace other has a checkpoint in .*hayate-earlier.*; .* checkpoint\.volumeClaimName/,
    );
  });
});
