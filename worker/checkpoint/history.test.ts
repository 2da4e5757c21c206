import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { decodeLayout, encodeCheckpoint } from './format.ts';
import { downsample, type History, type Span, withStep } from './history.ts';

const near = (a: number, b: number) => Math.abs(a - b) < 1e-6 * Math.max(1, Math.abs(b));

function curveOf(losses: readonly number[], first = 1, before: readonly Span[] = []): readonly Span[] {
  let spans = before;
  for (const [at, loss] of losses.entries()) {
    spans = withStep(spans, { step: first + at, loss, seconds: 2, waitedSeconds: 1 });
  }
  return spans;
}

describe('training history', () => {
  it('downsamples any number of steps to a few hundred points', () => {
    const numbers = fc.array(fc.double({ min: -1e3, max: 1e3, noNaN: true }), { minLength: 1, maxLength: 3000 });
    fc.assert(
      fc.property(numbers, (losses) => {
        const spans = curveOf(losses);
        assert.ok(spans.length <= 257);
        assert.ok(spans.length >= Math.min(losses.length, 128));
        let end = 0;
        for (const { step, steps, loss, seconds } of spans) {
          const own = losses.slice(end, step);
          assert.equal(steps, own.length);
          assert.ok(near(loss, own.reduce((sum, each) => sum + each, 0) / steps));
          assert.equal(seconds, 2);
          end = step;
        }
        assert.equal(end, losses.length);
        assert.equal(
          downsample(spans).reduce((sum, { steps }) => sum + steps, 0),
          losses.length,
        );
      }),
      { numRuns: 50 },
    );
  });

  it('does not invalidate a checkpoint if it is unreadable', () => {
    const history = { job: 'of another version', spans: [] } as unknown as History;
    const state = { step: 1, tensors: [] };
    const layout = decodeLayout(Buffer.concat(encodeCheckpoint('uid', state, [], { history })));
    assert.ok(layout.ok);
    assert.equal(layout.value.step, 1);
    assert.equal(layout.value.history, undefined);
  });

  it('continues seamlessly after a checkpoint', () => {
    const losses = Array.from({ length: 700 }, (_, at) => 1 / (1 + at));
    const history: History = {
      job: 'j',
      program: 'mnist',
      workers: 2,
      globalBatchSize: 8,
      time: '2026-01-01T00:00:00.000Z',
      spans: [...curveOf(losses.slice(0, 501))],
      validations: [{ step: 501, metrics: { loss: 2, accuracy: 0.5 }, isBest: true }],
    };
    const bytes = Buffer.concat(encodeCheckpoint('uid', { step: 501, tensors: [] }, [], { history }));
    const layout = decodeLayout(bytes);
    assert.ok(layout.ok);
    const read = layout.value.history;
    assert.deepEqual(read?.validations, history.validations);
    const resumed = curveOf(losses.slice(501), 502, read?.spans);
    const whole = curveOf(losses);
    assert.deepEqual(
      resumed.map(({ step }) => step),
      whole.map(({ step }) => step),
    );
    for (const [at, { loss }] of resumed.entries()) assert.ok(Math.abs(loss / (whole[at]?.loss ?? 0) - 1) < 1e-3);
  });
});
