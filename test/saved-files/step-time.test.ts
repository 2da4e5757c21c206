import assert from 'node:assert/strict';
import path from 'node:path';
import { hayate } from './saved-jobs.ts';

/*
 * Commit 9c158795 wrote the checkpoint in step-time/ on WebAssembly. That job's summary gave a step of 102 ms, with the
 * parts below. Never edit this file.
 */
const saved = path.join(import.meta.dirname, 'step-time');

describe('The time of a step in a saved checkpoint', () => {
  it('is explained with the parts that its job has measured', async () => {
    const output = await hayate(path.resolve(import.meta.dirname, '../..'), saved, 'explain', 'step-6.safetensors');
    const partsMs = { 'data wait': '1.65', forward: '51.0', backward: '25.6', update: '7.90', other: '15.8' };
    assert.match(output, /102 ms/);
    for (const [part, ms] of Object.entries(partsMs)) assert.match(output, new RegExp(`${ms} ms .*% +${part}`));
  });
});
