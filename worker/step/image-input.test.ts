import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { encodeCheckpoint } from '../checkpoint/format.ts';
import { digestState } from '../checkpoint/testing/digest-state.ts';
import { peakBytes } from '../compile/budget/peak.ts';
import { buildTraining } from '../compile/build.ts';
import { initialState } from '../compile/testing/initial-state.ts';
import { feedSpecs } from '../data/batch.ts';
import { imageFolder } from '../data/image/folder.ts';
import { transforms } from '../data/image/transforms.ts';
import type { Engine } from '../engine/engine.ts';
import { referenceEngine } from '../engine/testing/reference-engine.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { defaultStorage } from '../io/storage/open-storage.ts';
import { writeModel } from '../models/export/write-model.ts';
import { readModel } from '../models/files/read-model.ts';
import { defineTraining, type IndexedDataset } from '../program/define.ts';
import { trainSingleRank } from './testing/train-single-rank.ts';

const stripes = path.resolve(import.meta.dirname, '../../deploy/examples/stripes/training');
const mean = [0.4, 0.5, 0.6];
const std = [0.2, 0.3, 0.4];
const resize = transforms.resize([4, 6]);
const images = () => imageFolder(stripes, { transforms: [resize, transforms.normalize(mean, std)] });

function normalizedByHand(): IndexedDataset {
  const { numSamples, getItem } = images();
  const normalize = (value: number, at: number) => (value / 255 - (mean[at % 3] as number)) / (std[at % 3] as number);
  return {
    numSamples,
    getItem: (index) => getItem(index).then(({ x, y }) => ({ x: Float32Array.from(x, normalize), y })),
  };
}

for (const [name, tag] of [
  ['cpu', '@integration'],
  ['wasm', '@integration'],
  ['xla', '@native'],
] as const) {
  describe(`uint8 images on the ${name} engine ${tag}`, function () {
    this.timeout(60_000);
    let engine: Engine;
    beforeEach(async () => {
      engine = name === 'cpu' ? referenceEngine() : await openTestEngine(name);
    });
    afterEach(() => engine.dispose());

    function build(data: () => IndexedDataset, validationData = data) {
      const program = defineTraining({
        model: (tf) =>
          tf.sequential({
            layers: [tf.layers.conv2d({ inputShape: [4, 6, 3], filters: 3, kernelSize: [4, 6] }), tf.layers.flatten()],
          }),
        loss: 'sparseSoftmaxCrossEntropy',
        optimizer: () => ({ kind: 'sgd', learningRate: 0.01 }),
        data,
        validation: { data: validationData },
      });
      return buildTraining({ program, parameters: {}, batchSize: 5, seed: 1, recycling: true, engine });
    }

    it('train like images that were normalized on the host, within the planned memory', async () => {
      const training = await build(images);
      assert.deepEqual(feedSpecs(training.graph)[0]?.preprocessing?.mean, mean);
      const actual = await trainSingleRank(training);
      assert.equal(actual.finished.measuredPeakBytes, peakBytes(training));
      const expected = await trainSingleRank(await build(normalizedByHand));
      const [found, wanted] = [actual, expected].map(({ measured }) => measured[0]?.metrics['loss']);
      assert.ok(Math.abs(Number(found) - Number(wanted)) < 1e-5, `${found}, ${wanted}`);
    });

    if (name !== 'cpu') return;

    it('must have the same size and normalization in validation', async () => {
      const validateOn = async (options: object) =>
        trainSingleRank(await build(images, () => imageFolder(stripes, options)));
      await assert.rejects(validateOn({ transforms: [resize] }), /mean \[0, 0, 0\].*training uses mean \[0.4/);
      await assert.rejects(
        validateOn({ transforms: [transforms.resize([6, 4])] }),
        /sample 0 .*the model needs \[4, 6, 3\]/,
      );
    });

    it('leave their classes and preprocessing in checkpoints and exports', async () => {
      const { initializers, model } = await build(images);
      const initial = initialState({ initializers });
      const checkpoint = encodeCheckpoint('uid', initial, (await digestState(initial)).tensors, { model });
      using folder = mkdtempDisposableSync(`${tmpdir()}/hayate-metadata-`);
      await defaultStorage.write(`${folder.path}/checkpoint`, checkpoint);
      const saved = await readModel(`${folder.path}/checkpoint`, defaultStorage);
      await writeModel(folder.path, saved.model, ['tfjs', 'safetensors'], defaultStorage);
      const safetensors = readFileSync(`${folder.path}/model.safetensors`);
      const classes = ['diagonal', 'horizontal', 'vertical'];
      const preprocessing = { x: { shape: [4, 6, 3], transforms: [resize], mean, std } };
      assert.deepEqual(JSON.parse(readFileSync(`${folder.path}/model.json`, 'utf8')).userDefinedMetadata, {
        classes,
        preprocessing,
      });
      assert.equal(
        JSON.parse(safetensors.toString('utf8', 8, 8 + safetensors.readUInt32LE())).__metadata__.classes,
        JSON.stringify(classes),
      );
    });
  });
}
