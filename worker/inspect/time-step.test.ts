import assert from 'node:assert/strict';
import type { Engine } from '../engine/engine.ts';
import { openEngine } from '../engine/open.ts';
import { extendEngine, openTestEngine } from '../engine/testing/test-engines.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { plain } from '../step/testing/small-programs.ts';
import { timeStep } from './time-step.ts';

describe('timeStep', () => {
  it('returns the fastest of several steps and frees all engine memory', async () => {
    const engine = await openEngine('wasm');
    const program = await loadBuiltin('mnist');
    const request = {
      engine,
      program,
      parameters: parseParameters(program, {}),
      batchSize: 4,
      seed: 1,
      recycling: true,
    };
    let reads = 0;
    // This clock accelerates with each read, so the first step is the fastest.
    const seconds = await timeStep(request, () => (reads++) ** 2);
    assert.ok(seconds > 0 && seconds < 0.1, `${seconds}`);
    assert.equal(engine.liveBytes(), 0);
    engine.dispose();
  });

  it('is not misled by an asynchronous engine that completes two steps at once @native', async () => {
    const xla = await openTestEngine('xla');
    let nowMs = 0;
    const run: Engine['run'] = (call, inputs) => {
      nowMs += 10;
      return xla.run(call, inputs);
    };
    const transfers = { arrived: () => false, wait: (transfer: number) => xla.transfers?.wait(transfer) };
    const engine = extendEngine(xla, { run, transfers });
    const request = { engine, program: plain, parameters: {}, batchSize: 4, seed: 1, recycling: true };
    const seconds = await timeStep(request, () => nowMs);
    xla.dispose();
    assert.ok(Math.abs(seconds - 0.01) < 0.001, `${seconds}`);
  });
});
