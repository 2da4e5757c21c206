import assert from 'node:assert/strict';
import { captureBackend } from '../../worker/engine/capture/capture-backend.ts';
import { openTestEngine, testEngines } from '../../worker/engine/testing/test-engines.ts';
import { tf } from '../../worker/engine/tf.ts';
import { compare } from './compare.ts';
import { eachLayer, firstLayers, testCaseFor, unsupportedLayers } from './each-layer.ts';
import { Tally } from './tally.ts';
import type { TestCase } from './test-case.ts';
import { buildTestCase } from './train.ts';

for (const engine of testEngines) {
  describe(`layers on the ${engine} engine${engine === 'wasm' ? '' : ' @native'}`, () => {
    const tally = new Tally();
    const open = () => openTestEngine(engine);

    before(async () => {
      await captureBackend(); // also selects the TensorFlow.js CPU backend
    });

    const assertMatches = async (testCase: TestCase) => {
      const result = await compare(open, testCase);
      assert.equal(result.kind, 'equal', `${JSON.stringify(result)} for ${JSON.stringify(testCase.layers)}`);
      tally.add(testCase, result);
    };
    const all = [
      ...eachLayer.map((each) => [...each, false] as const),
      ...firstLayers.map((each) => [...each, true] as const),
    ];
    for (const [kind, input, configs, isFirst] of all) {
      const title = `train as in stock TensorFlow.js: ${kind} with ${input.length}D samples`;
      const assertAllMatch = async (some: typeof configs) => {
        for (const config of some) await assertMatches(testCaseFor(kind, input, config, isFirst));
      };
      // XLA compiles each configuration, so CI runs only a layer's first. Those of `rnn` are different cells.
      const inCi = engine === 'wasm' || kind === 'rnn' ? configs.length : 1;
      it(title, () => assertAllMatch(configs.slice(0, inCi)));
      if (configs.length > inCi) it(`${title}, other configurations @long`, () => assertAllMatch(configs.slice(inCi)));
    }

    for (const [kind, input, config, why] of unsupportedLayers) {
      it(`are rejected with a suggested alternative: ${kind} ${JSON.stringify(config)}`, async () => {
        await assert.rejects(buildTestCase(await open(), testCaseFor(kind, input, config)), ({ message }: Error) => {
          assert.match(message, why);
          return true;
        });
      });
    }

    it('cover all of tf.layers', () => {
      const known = [...unsupportedLayers.map(([kind]) => kind), 'convLstm2dCell']; // part of convLstm2d
      assert.deepEqual(
        tally.neverCompared(tf.layers).filter((kind) => !known.includes(kind)),
        [],
      );
    });
  });
}
