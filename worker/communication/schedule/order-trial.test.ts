import assert from 'node:assert/strict';
import { generator } from '../../engine/random.ts';
import type { Order } from '../types.ts';
import { decideOrder, type TrialStep, trialOrders, triesOrders } from './order-trial.ts';

const stepsOf = (secondsOf: (order: Order, at: number) => number): TrialStep[] =>
  trialOrders(Infinity).map((order, at) => ({ order, seconds: secondsOf(order, at), isDisturbed: false }));

const steady = (prioritySeconds: number, fifoSeconds: number) =>
  stepsOf((order) => (order === 'FIFO' ? fifoSeconds : prioritySeconds));

describe('triesOrders', () => {
  it('needs an unset order that can matter, and never changes the sums of a deterministic job', () => {
    const job = { statedOrder: undefined, obstacle: undefined, device: 'gpu', deterministic: undefined } as const;
    assert.ok(triesOrders(job));
    assert.ok(triesOrders({ ...job, device: 'cpu', deterministic: true }));
    assert.ok(!triesOrders({ ...job, deterministic: true }));
    assert.ok(!triesOrders({ ...job, statedOrder: 'Priority' }));
    assert.ok(!triesOrders({ ...job, statedOrder: 'FIFO' }));
    assert.ok(!triesOrders({ ...job, obstacle: 'the job is sharded' }));
  });
});

describe('trialOrders', () => {
  it('gives each order 20 steps, or 10 in a short attempt, or none', () => {
    const countsOf = (steps: number) =>
      (['Priority', 'FIFO'] as const).map((order) => trialOrders(steps).filter((each) => each === order).length);
    assert.deepEqual([1e6, 40, 39, 20, 19, -3].map(countsOf).join(' '), '20,20 20,20 10,10 10,10 0,0 0,0');
  });
});

describe('decideOrder', () => {
  it('switches to FIFO order only if that is 5 % faster', () => {
    assert.deepEqual(decideOrder(steady(4, 5)), {
      order: 'Priority',
      measured: { prioritySeconds: 4, fifoSeconds: 5 },
    });
    assert.deepEqual(decideOrder(steady(5, 4)), { order: 'FIFO', measured: { prioritySeconds: 5, fifoSeconds: 4 } });
    assert.equal(decideOrder(steady(104, 100)).order, 'Priority');
    assert.equal(decideOrder(steady(106, 100)).order, 'FIFO');
  });

  it('keeps the planned order if the difference is within the noise', () => {
    const { order, measured } = decideOrder(stepsOf((of, at) => (of === 'FIFO' ? 100 : 115) + (at % 2) * 60));
    assert.ok(measured!.prioritySeconds > 1.05 * measured!.fifoSeconds);
    assert.equal(order, 'Priority');
  });

  it('nearly always finds a loss of 13 %, and rarely invents one, if steps vary by ±10 %', () => {
    const random = generator(1);
    const switches = (slowdown: number) =>
      Array.from({ length: 200 }, () => stepsOf((order) => (order === 'FIFO' ? 1 : slowdown) * (0.9 + 0.2 * random())))
        .map(decideOrder)
        .filter(({ order }) => order === 'FIFO').length;
    assert.ok(switches(1.13) >= 190);
    assert.ok(switches(1) <= 10);
  });

  it('is misled neither by a machine that speeds up nor by a few stalls', () => {
    assert.equal(decideOrder(stepsOf((_, at) => 200 - 3 * at)).order, 'Priority');
    const withStalls = stepsOf((order, at) => ([2, 17].includes(at) ? 5000 : { FIFO: 100, Priority: 110 }[order]));
    assert.deepEqual(decideOrder(withStalls), { order: 'FIFO', measured: { prioritySeconds: 110, fifoSeconds: 100 } });
  });

  it('leaves out the first step after each change of the order', () => {
    const steps = (['FIFO', 'Priority'] as const).flatMap((order) =>
      [9, 1, 1, 1, 1].map((seconds) => ({ order, seconds, isDisturbed: false })),
    );
    assert.deepEqual(decideOrder(steps).measured, { prioritySeconds: 1, fifoSeconds: 1 });
    assert.equal(decideOrder(steps.slice(0, -1)).measured, undefined);
  });

  it('measures nothing if nearly all steps were disturbed', () => {
    const steps = steady(2, 1).map((step, at) => ({ ...step, isDisturbed: at > 7 }));
    assert.deepEqual(decideOrder(steps), { order: 'Priority' });
  });
});
