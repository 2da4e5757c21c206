import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { Delays } from './delays.ts';

const second = 1000;

describe('Delays', () => {
  const cluster = () => {
    const clock = { wallMs: 1e12, monotonicMs: 0 };
    const delays = new Delays({ nowMs: () => clock.wallMs, monotonicMs: () => clock.monotonicMs });
    const pass = (ms: number) => {
      clock.wallMs += ms;
      clock.monotonicMs += ms;
    };
    return { clock, delays, pass };
  };

  it('are unaffected by wall clock jumps', () => {
    const steps = fc.array(fc.record({ pass: fc.nat(3000), set: fc.integer({ min: -1e8, max: 1e8 }) }));
    fc.assert(
      fc.property(steps, (events) => {
        const { clock, delays, pass } = cluster();
        const beganMs = clock.wallMs;
        const left = () => delays.of('job')('backoff', 5 * second, beganMs);
        assert.equal(left(), 5 * second);
        for (const { pass: ms, set } of events) {
          pass(ms);
          clock.wallMs += set;
          assert.equal(left(), 5 * second - clock.monotonicMs);
        }
      }),
    );
  });

  it('are capped at their duration if the operator starts after the clock was set back', () => {
    const { clock, delays } = cluster();
    assert.equal(delays.of('job')('backoff', 5 * second, clock.wallMs + 3600 * second), 5 * second);
    assert.equal(delays.of('job')('ttl', 60 * second, clock.wallMs - 20 * second), 40 * second);
  });

  it('start on first use by default, and reset if a reconcile does not use them', () => {
    const { delays, pass } = cluster();
    assert.equal(delays.of('job')('cause', 3 * second), 3 * second);
    pass(second);
    assert.equal(delays.of('job')('cause', 3 * second), 2 * second);
    assert.equal(delays.of('other')('cause', 3 * second), 3 * second);
    delays.of('job');
    assert.equal(delays.of('job')('cause', 3 * second), 3 * second);
  });
});
