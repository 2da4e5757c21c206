import assert from 'node:assert/strict';
import { openEngine } from '../engine/open.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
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
});
