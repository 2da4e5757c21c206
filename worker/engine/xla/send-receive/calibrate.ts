import type { DevicePlan } from '../../../communication/device/plan.ts';
import { type DeviceStep, deviceSteps, type Message } from '../../../communication/device/steps.ts';
import type { LinkConstants } from '../../../communication/types.ts';
import type { DeviceAllReduce, DeviceClock } from '../../device-all-reduce.ts';
import type { Handle } from '../../tensor.ts';

/** 16 MiB: large enough to make latency negligible, yet only 0.13 s on a 1 Gbit/s link. */
const largeElements = 4 << 20;
const smallElements = 16;
const burstMessages = 16;
const repeats = 5;
/** Floor for all measurements. The cost model needs positive values even below the clock's resolution. */
const minSeconds = 1e-7;

export interface Programmable extends Pick<DeviceAllReduce, 'allocate' | 'join' | 'check'> {
  prepareSteps(plan: DevicePlan): void;
  start(collective: { bucket: number; first: number }, tensor: Handle): unknown;
}

/**
 * Measures the cost model's constants (communication/schedule/cost.ts) with the GPU clock. This is a collective call:
 * all ranks make it after connecting. Messages travel in a ring, so links are loaded in both directions as in training.
 *
 * - o, per-message overhead: from the time difference between 16 small messages and one.
 * - α, latency: the time of one small message, minus overhead.
 * - β, seconds per transferred byte: from a large message.
 * - γ, seconds per reduced byte: from a large reduction.
 *
 * Throws like {@link DeviceAllReduce.check}.
 */
export function calibrateLinks(
  engine: DeviceClock,
  allReduce: Programmable,
  place: { rank: number; worldSize: number },
): LinkConstants {
  const plan = calibrationPlan(place);
  allReduce.prepareSteps(plan);
  const [tensor] = allReduce.allocate([{ type: 'f32', shape: [largeElements] }]) as [Handle];
  const secondsOf = (bucket: number): number => {
    const from = engine.mark();
    allReduce.start({ bucket, first: 0 }, tensor);
    allReduce.join(bucket);
    const seconds = engine.between(from, engine.mark()) / 1000;
    allReduce.check();
    return seconds;
  };
  const median = (bucket: number): number =>
    Array.from({ length: repeats }, () => secondsOf(bucket)).toSorted((a, b) => a - b)[repeats >> 1] as number;
  // NCCL connects peers lazily on their first message. Trigger that now so that no training step pays for it.
  for (const bucket of [0, 1]) secondsOf(bucket);
  const [one, many, large, addition] = [median(2), median(3), median(4), median(5)];
  engine.clearMarks();
  const overheadSeconds = Math.max(minSeconds, (many - one) / (burstMessages - 1) / 2);
  return {
    alphaSeconds: Math.max(minSeconds, one - 2 * overheadSeconds),
    betaSecondsPerByte: Math.max(minSeconds, large - one) / (4 * largeElements),
    gammaSecondsPerByte: Math.max(minSeconds, addition) / (4 * largeElements),
    overheadSeconds,
  };
}

/**
 * Buckets 0 and 1: all-to-all, one per stream. 2: one small message. 3: 16 small messages. 4: one large message. 5: a
 * reduction.
 */
function calibrationPlan({ rank, worldSize }: { rank: number; worldSize: number }): DevicePlan {
  const receiveElements = {
    urgent: smallElements * worldSize,
    bulk: Math.max(largeElements, smallElements * worldSize),
  };
  const allToAll = (stream: 'urgent' | 'bulk') => ({
    stream,
    elements: smallElements,
    steps: deviceSteps({
      collective: 'one-shot',
      elements: smallElements,
      receiveElements: receiveElements[stream],
      rank,
      worldSize,
      ranksPerHost: 1,
    }),
  });
  const messages = (count: number, length: number): DeviceStep => ({
    kind: 'transfer',
    messages: Array.from({ length: count }, (_, at): Message[] => [
      { kind: 'send', peer: (rank + 1) % worldSize, place: 'bucket', offset: at * length, length },
      { kind: 'receive', peer: (rank + worldSize - 1) % worldSize, place: 'received', offset: at * length, length },
    ]).flat(),
  });
  const addition: DeviceStep = {
    kind: 'add',
    offset: 0,
    length: largeElements,
    others: 1,
    before: 0,
    stride: largeElements,
  };
  const measured = [
    messages(1, smallElements),
    messages(burstMessages, smallElements),
    messages(1, largeElements),
    addition,
  ];
  return {
    receiveElements,
    isOneHost: false,
    buckets: [
      allToAll('urgent'),
      allToAll('bulk'),
      ...measured.map((step) => ({ stream: 'bulk' as const, elements: largeElements, steps: [step] })),
    ],
  };
}
