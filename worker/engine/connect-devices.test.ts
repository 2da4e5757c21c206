import assert from 'node:assert/strict';
import type { Bucket } from '../communication/types.ts';
import { calibrateDevices, warmUpCollectives } from './connect-devices.ts';
import type { DeviceAllReduce } from './engine.ts';

const worldSize = 4;

/** A stream whose all-reduces take `secondsOf`. The first also connects the ranks, which takes a second. */
function calibrate(secondsOf: (bytes: number) => number, maxBytes: number) {
  let [streamSeconds, joinedSeconds, allocatedBytes] = [1, 0, 0];
  const ends = new Map<number, number>();
  let sums: Float32Array = new Float32Array();
  const engine = {
    mark: () => joinedSeconds,
    between: (from: number, to: number) => 1000 * (to - from),
    clearMarks: () => {},
  };
  const allReduce: Partial<DeviceAllReduce> = {
    allocate: (types) => {
      allocatedBytes = Math.max(allocatedBytes, ...types.map(({ shape }) => 4 * shape[0]!));
      return types.map((buffer) => ({ buffer, shape: buffer.shape, dtype: 'float32' }));
    },
    start: ({ bucket, elements }) => void ends.set(bucket, (streamSeconds += secondsOf(4 * elements))),
    join: (bucket) => void (joinedSeconds = ends.get(bucket)!),
    startFromHost: (_, values) => void (sums = values.map((value) => worldSize * value)),
    awaitOnHost: () => sums,
  };
  return { ...calibrateDevices(engine, allReduce as DeviceAllReduce, worldSize, maxBytes), allocatedBytes };
}

describe('calibrateDevices', () => {
  const ring = (busBytesPerSecond: number) => (bytes: number) => 20e-6 + (1.5 * bytes) / busBytesPerSecond;

  it('measures the time by size and the bus bandwidth, without the time to connect', () => {
    const { allReduceTimes = [], betaSecondsPerByte } = calibrate(ring(300e9), 2 ** 33);
    assert.equal(allReduceTimes.at(-1)?.bytes, 256 << 20);
    for (const { bytes, seconds } of allReduceTimes) assert.ok(Math.abs(seconds / ring(300e9)(bytes) - 1) < 1e-4);
    assert.ok(Math.abs(1 / betaSecondsPerByte / 300e9 - 1) < 0.02);
  });

  it('stops at a small size on a slow link', () => {
    assert.equal(calibrate(ring(0.125e9), 2 ** 33).allReduceTimes?.at(-1)?.bytes, 4 << 20);
  });

  it('allocates no more than the largest bucket of a large model', () => {
    assert.equal(calibrate(ring(300e9), 100 << 20).allocatedBytes, 64 << 20);
  });
});

describe('warmUpCollectives', () => {
  it('runs each kind, level, size and type of the plan once, and keeps no buffer', () => {
    const gather = { phase: 'all-gather', level: 'withinPod', elements: 64, elementBytes: 2 } as const;
    const distinct = [
      gather,
      { ...gather, level: 'betweenPods' },
      { ...gather, phase: 'all-to-all' },
      { ...gather, elements: 128 },
      { ...gather, elementBytes: 4 },
    ] as const;
    const buckets = [...distinct, ...distinct].map((each, id): Bucket => ({ ...each, id, layer: id, parts: [] }));
    const launched: object[] = [];
    let elementBytes: number | undefined;
    const allReduce: Partial<DeviceAllReduce> = {
      allocate: (types) => {
        elementBytes = types[0] && (types[0].type === 'bf16' ? 2 : 4);
        return types.map((buffer) => ({ buffer, shape: buffer.shape, dtype: 'float32' }));
      },
      start: ({ phase, level, elements }) => void launched.push({ phase, level, elements, elementBytes }),
      join: () => {},
      check: () => {},
    };
    warmUpCollectives(allReduce as DeviceAllReduce, buckets);
    assert.deepEqual([launched, elementBytes], [distinct, undefined]);
  });
});
