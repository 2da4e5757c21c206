import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { weightsFile } from '../models/export/write-model.ts';
import { materialize } from '../models/files/testing/materialize.ts';
import { matchPretrainedWeights } from '../models/pretrained-weights.ts';

describe('initialWeights: job:NAME', () => {
  const tensor = { name: 'head/bias', shape: [1], data: Float32Array.of(7) };
  const layers = { topology: {}, weights: [{ name: tensor.name, layersName: tensor.name }] };
  let directory: string;
  const write = (file: string, json: object) =>
    defaultStorage.write(join(directory, file), [Buffer.from(JSON.stringify(json))]);
  const finish = () => write('old/1/result.json', { final: { model: 'models/team/base' } });
  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'hayate-earlier-'));
    await write('old/job.json', { namespace: 'team', name: 'base', uid: 'old' });
    const { name, content } = weightsFile({ layers, tensors: new Map([[tensor.name, tensor]]) });
    await defaultStorage.write(join(directory, 'models/team/base', name), content);
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  function match() {
    const earlier = { directory, job: { namespace: 'team', name: 'next', uid: 'new' }, exportsModel: true };
    const source = { source: 'job:base', context: { program: '/', earlier } };
    return matchPretrainedWeights(source, { tensors: [tensor] }, layers);
  }

  it('is the exported model, once that job has finished', async () => {
    await assert.rejects(match(), /initialWeights is job:base, but job base has not finished/);
    await finish();
    const { sources } = await match();
    assert.deepEqual((await materialize(sources.get(tensor.name)!)).data, tensor.data);
  });

  it('says how to load a Hugging Face model', async () => {
    await finish();
    await write('models/team/base/adapter_config.json', {});
    await assert.rejects(match(), /load it with fromPretrained\('job:base'\)/);
  });
});
