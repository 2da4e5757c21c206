import type { DevicePlan } from '../communication/device/plan.ts';
import { type DeviceStep, deviceSteps, type Message } from '../communication/device/steps.ts';
import type { LinkConstants } from '../communication/types.ts';
import type { DeviceAllReduce } from './device-all-reduce.ts';
import type { Engine } from './engine.ts';

/** 16 MiB. Latency no longer matters for so many bytes, and a link of 1 Gbit/s carries them in 0.13 s. */
const largeElements = 4 << 20;
const smallElements = 16;
const train = 16;
const repeats = 5;
/** The smallest result. The cost formulas need numbers above 0, even if the clock sees no difference. */
const minSeconds = 1e-7;

type Timed = Pick<Engine, 'upload' | 'free' | 'mark' | 'between' | 'clearMarks'>;

/**
 * Measures the constants of the cost formulas (communication/schedule/cost.ts) with the clock of the GPU. All ranks call it at the same time,
 * after they have connected. Each sends to the next rank and receives from the previous one, so links carry data both ways as in training.
 *
 * - o, the overhead of a message: the time of 16 small messages and of one, compared.
 * - α, the latency: the time of one small message, without o.
 * - β, seconds per byte: the time of a large message.
 * - γ, seconds per byte that is added: the time of a large addition.
 *
 * Throws as {@link DeviceAllReduce.check} does.
 */
export function calibrateDevices(
  engine: Timed,
  exchange: DeviceAllReduce,
  place: { rank: number; worldSize: number },
): LinkConstants {
  const plan = calibrationPlan(place);
  const tensor = engine.upload(new Float32Array(largeElements), [largeElements], 'float32');
  exchange.prepare(plan);
  const secondsOf = (bucket: number): number => {
    const from = engine.mark();
    exchange.start(bucket, tensor, 0);
    exchange.join(bucket);
    const seconds = engine.between(from, engine.mark()) / 1000;
    exchange.check();
    return seconds;
  };
  const median = (bucket: number): number =>
    Array.from({ length: repeats }, () => secondsOf(bucket)).toSorted((a, b) => a - b)[repeats >> 1] as number;
  // NCCL connects two ranks when they first exchange a message. That happens here, so that no training step waits for it.
  for (const bucket of [0, 1]) secondsOf(bucket);
  const [one, many, large, addition] = [median(2), median(3), median(4), median(5)];
  engine.clearMarks();
  engine.free(tensor);
  const overheadSeconds = Math.max(minSeconds, (many - one) / (train - 1) / 2);
  return {
    alphaSeconds: Math.max(minSeconds, one - 2 * overheadSeconds),
    betaSecondsPerByte: Math.max(minSeconds, large - one) / (4 * largeElements),
    gammaSecondsPerByte: Math.max(minSeconds, addition) / (4 * largeElements),
    overheadSeconds,
  };
}

/** Buckets 0 and 1: every rank sends to every other one, on each stream. 2: a small message. 3: 16 of them. 4: a large one. 5: an addition. */
function calibrationPlan({ rank, worldSize }: { rank: number; worldSize: number }): DevicePlan {
  const receiveElements = {
    urgent: smallElements * worldSize,
    bulk: Math.max(largeElements, smallElements * worldSize),
  };
  const meeting = (stream: 'urgent' | 'bulk') => ({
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
  const measured = [messages(1, smallElements), messages(train, smallElements), messages(1, largeElements), addition];
  return {
    receiveElements,
    isOneHost: false,
    buckets: [
      meeting('urgent'),
      meeting('bulk'),
      ...measured.map((step) => ({ stream: 'bulk' as const, elements: largeElements, steps: [step] })),
    ],
  };
}
