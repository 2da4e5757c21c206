import assert from 'node:assert/strict';
import { HostStallTimer, stallCauses } from '../engine/stall-timer.ts';
import type { Node } from '../graph/graph.ts';
import type { Event } from '../memory/event.ts';
import { WorkTimer } from './work-timer.ts';

const segment = (role: Node['role'], kernels: string[] = [], work?: Node['work']) =>
  ({
    kernel: 'Segment',
    role,
    work,
    attrs: { computation: { calls: kernels.map((kernel) => ({ kernel })) } },
  }) as unknown as Node;

/** Runs a pass on an asynchronous device. Each entry is a node or another event, and takes the given seconds. */
function timesOf(...pass: [Node | 'await' | 'submit' | 'markReady' | 'update' | 'free', number][]) {
  const device = { nowMs: 0, enqueuedMs: 0 };
  const synchronize = () => Object.assign(device, { nowMs: device.nowMs + device.enqueuedMs, enqueuedMs: 0 });
  const stalls = new HostStallTimer(synchronize, () => device.nowMs);
  const nodes = pass.flatMap(([each]) => (typeof each === 'string' ? [] : [each]));
  const timer = new WorkTimer(stalls, { nodes });
  for (const [each, seconds] of pass) {
    timer.before((typeof each === 'string' ? { kind: each } : { kind: 'run', node: nodes.indexOf(each) }) as Event);
    if (each === 'await') stalls.begin();
    device.enqueuedMs += 1000 * seconds;
    if (each === 'await') stalls.end('communication');
  }
  timer.stop();
  const totals = stallCauses.map((cause) => [cause, stalls.totalSeconds(cause)] as const);
  return Object.fromEntries(totals.filter(([, seconds]) => seconds > 0));
}

describe('WorkTimer', () => {
  it('tells the passes from the update and from waits, and counts the copies of gradients toward the backward pass', () => {
    const kernel = (role: Node['role']) => ({ kernel: 'MatMul', role }) as Node;
    assert.deepEqual(
      timesOf(
        ['await', 1],
        ['update', 2],
        [kernel('forward'), 4],
        ['free', 8],
        [kernel('inputGradient'), 16],
        ['submit', 0],
        ['markReady', 32],
      ),
      { communication: 1, update: 2, forward: 12, backward: 48 },
    );
  });

  it('names all parts of a compiled segment', () => {
    const update = ['ApplyOptimizer'];
    assert.deepEqual(
      timesOf(
        [segment('copy'), 1],
        [segment('forward'), 2],
        [segment('backward', update, 'forward+backward'), 4],
        [segment('backward', update), 8],
        [segment('backward'), 16],
        [segment('backward', update, 'update'), 32],
      ),
      { forward: 3, 'forward+backward+update': 4, 'backward+update': 8, backward: 16, update: 32 },
    );
  });
});
