import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import vit from '../../test/bench/programs/vit.ts';
import { buildTraining } from '../compile/build.ts';
import { captureBackend } from '../engine/capture/capture-backend.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { buildLayers } from '../graph/model.ts';
import type { TrainingProgram } from '../program/define.ts';
import { parseParameters } from '../program/parameters.ts';
import { postedOf, trainSingleRank } from '../step/testing/train-single-rank.ts';
import gpt2 from './gpt2.ts';
import { fileTokens } from './tokens.ts';

const small = { layers: 1, heads: 2, hiddenSize: 16, learningRate: 0.01 };

for (const { name, program, count, sizes } of [
  // Hugging Face's gpt2 with 47 more tokens, and torchvision's vit_b_16.
  {
    name: 'gpt2',
    program: gpt2 as TrainingProgram,
    count: 124_439_808 + 47 * 768,
    sizes: { sequenceLength: 8, vocabularySize: 16 },
  },
  {
    name: 'vit',
    program: vit as TrainingProgram,
    count: 86_567_656,
    sizes: { imageSize: 8, patchSize: 4, classes: 3 },
  },
] as const) {
  describe(`the program ${name}`, function () {
    this.timeout(60_000);

    it(`has ${count} parameters`, async () => {
      await captureBackend();
      const { model } = await buildLayers({
        program,
        parameters: parseParameters(program, {}),
        batchSize: 1,
        seed: 1,
        largeWeights: 'deferred',
      });
      assert.equal(model.countParams(), count);
      model.dispose();
    });

    for (const [engineName, precision, tag] of [
      ['wasm', 'float32', ''],
      ['xla', 'bfloat16', ' @native'],
    ] as const) {
      it(`learns its synthetic data on ${engineName} in ${precision}${tag}`, async () => {
        const engine = await openTestEngine(engineName, { device: 'cpu', precision });
        const parameters = parseParameters(program, { ...small, ...sizes });
        const training = await buildTraining({ program, parameters, engine, batchSize: 16, seed: 1, recycling: true });
        const losses = postedOf(await trainSingleRank(training, { steps: 50 }), 'step').map(({ loss }) => loss!);
        engine.dispose();
        assert.ok(losses.at(-1)! < 0.7 * losses[0]!, losses.join());
      });
    }
  });
}

describe('fileTokens', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-tokens-'));
  });
  after(() => rmSync(directory, { recursive: true }));
  const open = (name: string, contents: string | Uint16Array) => {
    writeFileSync(path.join(directory, name), contents);
    return fileTokens({ sequenceLength: 2, vocabularySize: 500 }, path.join(directory, name));
  };

  it('reads uint16 ids from a .bin file, and bytes from any other', async () => {
    const [ids, text] = [await open('a.bin', Uint16Array.of(1, 2, 300, 4, 5, 6)), await open('a.txt', 'abc')];
    assert.deepEqual([ids.numSamples, text.numSamples], [2, 1]);
    assert.deepEqual(await ids.getItem(1, Math.random), { x: Int32Array.of(300, 4), y: Int32Array.of(4, 5) });
    assert.deepEqual(await text.getItem(0, Math.random), { x: Int32Array.of(97, 98), y: Int32Array.of(98, 99) });
  });

  it('rejects a short file and a token outside the vocabulary', async () => {
    await assert.rejects(open('b.txt', 'ab'), /has at most 2 tokens/);
    const dataset = await open('b.bin', Uint16Array.of(500, 1, 2));
    await assert.rejects(async () => dataset.getItem(0, Math.random), /has the token 500, but vocabularySize is 500/);
  });
});
