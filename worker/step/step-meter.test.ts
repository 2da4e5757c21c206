import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Diagnostics } from '../engine/engine.ts';
import type { StallCause } from '../engine/stall-timer.ts';
import { StepMeter } from './step-meter.ts';

/** A meter on a device whose clock, stalls and memory the test sets. */
function openMeter() {
  const device = { nowMs: 0, peakBytes: 0, stalledSeconds: { data: 0, communication: 0 } };
  const engine = {
    stalls: { totalSeconds: (cause: StallCause) => device.stalledSeconds[cause as 'data'] ?? 0 },
    peakBytes: () => device.peakBytes,
    deviceMemory: () => ({ peak: 2 * device.peakBytes }),
    resetPeak: () => {
      device.peakBytes = 0;
    },
  };
  return { device, meter: new StepMeter(engine as unknown as Diagnostics, () => device.nowMs) };
}

describe('StepMeter', () => {
  it('divides each lap into stalls and computation, however late the device reports its stalls', () => {
    const seconds = fc.integer({ min: 0, max: 9 });
    const laps = fc.array(fc.record({ wall: seconds, data: seconds, communication: seconds }));
    fc.assert(
      fc.property(laps, (someLaps) => {
        const { device, meter } = openMeter();
        meter.beginStep();
        const reported = { data: 0, communication: 0 };
        for (const { wall, data, communication } of [...someLaps, { wall: 1000, data: 0, communication: 0 }]) {
          device.nowMs += 1000 * wall;
          device.stalledSeconds.data += data;
          device.stalledSeconds.communication += communication;
          const times = meter.lap();
          assert.equal(times.seconds, wall);
          assert.ok(times.dataSeconds + times.exposedSeconds <= wall);
          reported.data += times.dataSeconds;
          reported.communication += times.exposedSeconds;
        }
        assert.deepEqual(reported, device.stalledSeconds);
      }),
    );
  });

  it("counts a validation's time and stalls toward no step, and its memory only toward the attempt", () => {
    const { device, meter } = openMeter();
    meter.beginStep();
    meter.pause();
    Object.assign(device, { nowMs: 60_000, peakBytes: 50, stalledSeconds: { data: 0, communication: 30 } });
    meter.beginStep();
    Object.assign(device, { nowMs: 62_000, peakBytes: 20, stalledSeconds: { data: 0, communication: 31 } });
    assert.deepEqual(meter.lap(), { seconds: 2, dataSeconds: 0, exposedSeconds: 1 });
    assert.deepEqual(meter.peaks(), {
      measuredPeakBytes: 50,
      deviceMemory: { peak: 100 },
      stepPeak: { measuredBytes: 20, deviceBytes: 40 },
    });
  });
});
