import assert from 'node:assert/strict';
import { EngineError } from '../errors/engine-error.ts';
import type { Graph } from '../graph/graph.ts';
import type { Schedule } from './event.ts';
import { withEvent } from './explain.ts';

const graph = {
  nodes: [{ id: 0, kernel: 'Conv2D', inputs: {}, attrs: {}, outputs: [1], layer: 2, role: 'forward' }],
  values: [{}, { id: 1, shape: [8, 4, 4, 16], dtype: 'float32', bytes: 8192 }],
} as unknown as Graph;
const schedule: Schedule = {
  events: [
    { kind: 'feed', feed: 0, value: 0 },
    { kind: 'run', node: 0 },
  ],
  liveBytes: [3 * 2 ** 20, 4 * 2 ** 20],
};

describe('withEvent', () => {
  it('adds the kernel, shape and event to an engine error and preserves its code and cause', () => {
    const cause = new Error('RESOURCE_EXHAUSTED');
    const failed = new EngineError('outOfMemory', 'out of memory while running Conv2D', { cause });
    const annotated = withEvent(failed, graph, schedule, 1) as EngineError;
    assert.equal(
      annotated.message,
      'out of memory while running Conv2D (at Conv2D → [8, 4, 4, 16] (layer 2, forward), event 2 of 2 of a step, with 3.00 MiB live according to the plan)',
    );
    assert.deepEqual([annotated.code, annotated.retryable, annotated.cause], ['outOfMemory', true, cause]);
  });

  it('omits live bytes for the first event', () => {
    const annotated = withEvent(new EngineError('kernelFailed', 'no'), graph, schedule, 0) as EngineError;
    assert.equal(annotated.message, 'no (at feed feed 0, value 0, event 1 of 2 of a step)');
    assert.equal((annotated.cause as Error).message, 'no');
  });

  it('returns other errors unchanged', () => {
    const error = new TypeError('x');
    assert.equal(withEvent(error, graph, schedule, 1), error);
  });
});
