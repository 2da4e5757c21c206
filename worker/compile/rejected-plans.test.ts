import assert from 'node:assert/strict';
import { testSettings } from '../engine/testing/native-setup.ts';
import { XlaEngine } from '../engine/xla/engine.ts';
import { Executables } from '../engine/xla/executables.ts';
import type { Executable, PjrtClient } from '../engine/xla/pjrt/client.ts';
import { openPjrtClient } from '../engine/xla/pjrt/open.ts';
import { plain } from '../step/testing/small-programs.ts';
import { trainSingleRank } from '../step/testing/train-single-rank.ts';
import { buildTraining } from './build.ts';

const budgetBytes = 2 ** 30;

/** An engine that tracks its executables. The first that it compiles claims to need the whole budget. */
function openTrackedEngine() {
  const client = openPjrtClient(testSettings.device, process.env);
  const [loaded, executed] = [new Set<number>(), new Set<number>()];
  const track = (executable: Executable) => {
    const tempBytes = loaded.size === 0 ? budgetBytes : executable.tempBytes;
    loaded.add(executable.id);
    return { ...executable, tempBytes };
  };
  const [compile, deserialize] = [client.compile.bind(client), client.deserialize.bind(client)];
  const [unload, execute] = [client.unload.bind(client), client.execute.bind(client)];
  Object.assign(client, {
    compile: async (text, options) => track(await compile(text, options)),
    compileSync: () => assert.fail('an executable of the chosen plan is missing'),
    deserialize: (bytes) => track(deserialize(bytes)),
    unload: (executable) => {
      assert.ok(loaded.delete(executable.id), 'an executable was unloaded twice');
      unload(executable);
    },
    execute: (executable, parameters) => {
      executed.add(executable.id);
      return execute(executable, parameters);
    },
  } satisfies Partial<PjrtClient>);
  return { engine: new XlaEngine(client, new Executables(client, testSettings, 1), testSettings), loaded, executed };
}

describe('the executables of a plan that exceeds the budget @native', () => {
  const data = () => [{ x: new Float32Array(8 * 36), y: new Int32Array(8) }];
  const program = { ...plain, validation: { data } };
  const request = { program, parameters: {}, batchSize: 8, seed: 1, recycling: true, singleRank: true, budgetBytes };
  let tracked: ReturnType<typeof openTrackedEngine>;
  beforeEach(() => {
    tracked = openTrackedEngine();
  });
  afterEach(() => tracked.engine.dispose());

  it('are unloaded, except for those that the chosen plan shares', async () => {
    const { engine, loaded, executed } = tracked;
    const training = await buildTraining({ ...request, engine });
    assert.match(training.notes.join('\n'), /budget/);
    await trainSingleRank(training, { steps: 2 });
    assert.deepEqual(loaded, executed);
  });

  it('are unloaded if no plan fits', async () => {
    await assert.rejects(buildTraining({ ...request, engine: tracked.engine, budgetBytes: 1 }), /no plan fits/);
    assert.deepEqual(tracked.loaded, new Set());
  });
});
