import { planDeviceExchange } from '../communication/device/plan.ts';
import type { Exchange } from '../communication/exchange.ts';
import type { Bucket } from '../communication/types.ts';
import type { Training } from '../compile/build.ts';
import { DeviceSums } from './device-sums.ts';
import { HostSums } from './host-sums.ts';
import type { Sums } from './sums.ts';

/** The exchange of a single rank, for benchmarks and tests: its own contribution is the sum, in the same memory. */
export function loopback(buckets: readonly Bucket[]): Exchange {
  const slots = buckets.map(({ elements }) => new Float32Array(elements));
  return {
    outgoing: (bucket) => slots[bucket] as Float32Array,
    submit: () => {},
    await: () => 0,
    sum: (bucket) => slots[bucket] as Float32Array,
    transfer: () => undefined,
  };
}

/** The sums of a single rank, on the host or on its GPU. */
export function sumsOfOne({ buckets, request: { engine } }: Pick<Training, 'buckets' | 'request'>): Sums {
  if (engine.exchange === undefined) return new HostSums(engine, loopback(buckets));
  const scheduled = buckets.map((bucket) => ({ ...bucket, collective: 'gather-sum' as const, reason: 'one rank' }));
  const plan = { worldSize: 1, ranksPerHost: 1, order: 'Priority' as const, chunkBytes: 0, buckets: scheduled };
  engine.exchange.prepare(planDeviceExchange(plan, 0));
  return new DeviceSums(engine, engine.exchange);
}
