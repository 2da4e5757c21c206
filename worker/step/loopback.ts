import type { AllReduce } from '../communication/all-reduce.ts';
import { planDeviceAllReduce } from '../communication/device/plan.ts';
import type { Bucket } from '../communication/types.ts';
import type { Training } from '../compile/build.ts';
import { DeviceReducer } from './device-reducer.ts';
import type { GradientReducer } from './gradient-reducer.ts';
import { HostReducer } from './host-reducer.ts';

/** The exchange of a single rank, for benchmarks and tests: its own local gradient is the sum, in the same memory. */
export function loopback(buckets: readonly Bucket[]): AllReduce {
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
export function singleRankReducer({
  buckets,
  request: { engine },
}: Pick<Training, 'buckets' | 'request'>): GradientReducer {
  if (engine.exchange === undefined) return new HostReducer(engine, loopback(buckets));
  const scheduled = buckets.map((bucket) => ({ ...bucket, collective: 'one-shot' as const, reason: 'one rank' }));
  const plan = { worldSize: 1, ranksPerHost: 1, order: 'Priority' as const, chunkBytes: 0, buckets: scheduled };
  engine.exchange.prepare(planDeviceAllReduce(plan, 0));
  return new DeviceReducer(engine, engine.exchange);
}
