import assert from 'node:assert/strict';
import { peakBytes } from '../../worker/compile/budget/peak.ts';
import { planTraining } from '../../worker/compile/build.ts';
import { targetOf } from '../../worker/compile/plan-target.ts';
import { computationOf } from '../../worker/engine/engine.ts';
import { testSettings } from '../../worker/engine/testing/native-setup.ts';
import { XlaEngine } from '../../worker/engine/xla/engine.ts';
import { Executables } from '../../worker/engine/xla/executables.ts';
import { openTestClient } from '../../worker/engine/xla/lowering/testing/run-cases.ts';
import type { PjrtClient } from '../../worker/engine/xla/pjrt/client.ts';
import { EngineError } from '../../worker/errors/engine-error.ts';
import { loadBuiltin } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';

const settings = { ...testSettings, precision: 'bfloat16' } as const;

describe(`an attention that cuDNN refuses at startup ${settings.device === 'gpu' ? '@gpu' : '@native'}`, function () {
  this.timeout(300_000);
  let client: PjrtClient;
  before(function () {
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  /** A Hopper GPU by its description. `edit` changes each module before the device compiles it. */
  function engineWith(edit: (text: string) => string): XlaEngine {
    const changes: Partial<PjrtClient> = {
      platform: 'cuda',
      computeCapability: 9,
      compile: async (text, options) => await client.compile(edit(text), settings.device === 'gpu' ? options : {}),
      compileSync: (text) => client.compileSync(edit(text), {}),
    };
    const described = new Proxy(client, {
      get: (_, name: keyof PjrtClient) => {
        const value: unknown = changes[name] ?? Reflect.get(client, name);
        return typeof value === 'function' ? value.bind(client) : value;
      },
    });
    return new XlaEngine(client, new Executables(described, settings, 2), settings);
  }

  async function plan(engine: XlaEngine, budgetBytes?: number) {
    const program = await loadBuiltin('gpt2');
    const given = { layers: 1, heads: 2, hiddenSize: 48, sequenceLength: 512, vocabularySize: 16 };
    const request = { program, parameters: parseParameters(program, given), batchSize: 8, seed: 0, recycling: true };
    return await planTraining({ ...request, singleRank: true, budgetBytes }, targetOf(engine));
  }

  it('falls back to plain attention, says why, and is planned again for the budget', async () => {
    // No device has such a call.
    const unsupported = (text: string) => text.replaceAll('__cudnn$fmha', '__cudnn$none');
    const engine = engineWith(unsupported);
    const fastest = await plan(engine);
    assert.match(fastest.notes.join(), /attention falls back .*: cuDNN refused it: XLA compilation failed: \S/);
    const budgetBytes = Math.floor(0.8 * peakBytes(fastest));
    const fitted = await plan(engine, budgetBytes);
    assert.ok(peakBytes(fitted) <= budgetBytes);
    assert.match(fitted.notes.join(), /cuDNN refused it.*to fit the memory budget/);
    // A computation that was not compiled ahead falls back too.
    const [node] = fastest.graph.nodes.filter((each) =>
      computationOf(each).calls.some(({ kernel }) => kernel === 'Attention'),
    );
    assert.ok(engineWith(unsupported).runBytes(node!, (id) => fastest.graph.values[id]!) > 0);
  });

  it('does not hide an error of another cause', async () => {
    const error = new EngineError('kernelFailed', 'another cause');
    await assert.rejects(plan(engineWith(() => assert.fail(error))), error);
  });

  it('does not take a lack of memory for a refusal', async () => {
    const error = new EngineError('outOfMemory', 'out of memory');
    await assert.rejects(plan(engineWith((text) => (text.includes('__cudnn') ? assert.fail(error) : text))), error);
  });
});
