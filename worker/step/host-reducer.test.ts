import assert from 'node:assert/strict';
import type { Engine } from '../engine/engine.ts';
import { HostReducer } from './host-reducer.ts';

describe('HostReducer', () => {
  it('synchronizes with a compiling engine before each timestamp, and releases the marks', () => {
    const marks: number[] = [];
    const engine = { compiler: {}, mark: () => marks.push(0), clearMarks: () => marks.splice(0) };
    const { clock } = new HostReducer(engine as unknown as Engine, {} as never);
    assert.ok(clock.between(clock.now(), clock.now()) >= 0);
    assert.equal(marks.length, 2);
    clock.clear();
    assert.equal(marks.length, 0);
  });
});
