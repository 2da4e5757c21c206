import assert from 'node:assert/strict';
import { env } from 'node:process';
import { shapeBackends } from '../../worker/engine/capture/capture-backend.ts';
import { installProblem } from '../../worker/engine/install/installed.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { tested } from '../../worker/engine/testing/tested.ts';
import { tf } from '../../worker/engine/tf.ts';
import { compare } from './compare.ts';
import type { Described } from './described.ts';
import { eachLayer, firstLayers, refusedLayers, trainingOf } from './each-layer.ts';
import { Tally } from './tally.ts';
import { buildDescribed } from './trained.ts';

for (const engine of ['wasm', 'native'] as const) {
  describe(`layers on the engine ${engine}${engine === 'native' ? ' @native' : ''}`, () => {
    const tally = new Tally();
    const open = () => openEngine(engine, engine === 'native' ? tested : undefined);

    before(async function () {
      await shapeBackends(); // leaves TensorFlow.js on its plain backend
      const problem = engine === 'native' ? installProblem(env, tested.device) : undefined;
      if (problem === undefined) return;
      console.log(`      left out: ${problem}`);
      this.skip();
    });

    const trainsAlike = async (described: Described) => {
      const verdict = await compare(open, described);
      assert.equal(verdict.kind, 'equal', `${JSON.stringify(verdict)} for ${JSON.stringify(described.layers)}`);
      tally.add(described, verdict);
    };
    const all = [
      ...eachLayer.map((each) => [...each, false] as const),
      ...firstLayers.map((each) => [...each, true] as const),
    ];
    for (const [kind, input, configs, isFirst] of all) {
      it(`train as in plain TensorFlow.js: ${kind} of ${input.length} axes`, async () => {
        for (const config of configs) await trainsAlike(trainingOf(kind, input, config, isFirst));
      });
    }

    for (const [kind, input, config, why] of refusedLayers) {
      it(`are refused with what to write instead: ${kind} ${JSON.stringify(config)}`, async () => {
        await assert.rejects(buildDescribed(await open(), trainingOf(kind, input, config)), ({ message }: Error) => {
          assert.match(message, why);
          return true;
        });
      });
    }

    it('are all of tf.layers', () => {
      const known = [...refusedLayers.map(([kind]) => kind), 'convLstm2dCell']; // part of convLstm2d
      assert.deepEqual(
        tally.neverCompared(tf.layers).filter((kind) => !known.includes(kind)),
        [],
      );
    });
  });
}
