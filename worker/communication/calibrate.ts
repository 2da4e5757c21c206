import { createKernel, scratchBytes, sharedMemory } from './reduce/kernel.ts';
import type { LinkConstants, Ranks } from './types.ts';

export interface Probe {
  /** Sends `count` messages of `bytes` to the next rank, and receives as many from the previous one. */
  next(count: number, bytes: number): void;
  /** Sends an empty message to every other rank, and receives one from each. */
  allToAll(): void;
}

interface Neighbours {
  next: number;
  previous: number;
}

/**
 * Returns a rank's neighbours for measuring the links between hosts (`network`) and within a host (`local`). All ranks
 * of a host send to the next host at once, as in an all-reduce, so each rank measures its share of the bandwidth. If
 * there is only one host, or only one rank per host, `local` is omitted.
 */
export function neighbours(
  rank: number,
  { worldSize, ranksPerHost }: Ranks,
): { network?: Neighbours; local?: Neighbours } {
  const around = (first: number, count: number, distance: number): Neighbours => {
    const at = (place: number) => first + ((place + count) % count);
    return { next: at(rank - first + distance), previous: at(rank - first - distance) };
  };
  if (worldSize === 1) return {};
  if (ranksPerHost === 1 || worldSize <= ranksPerHost) return { network: around(0, worldSize, 1) };
  return {
    network: around(0, worldSize, ranksPerHost),
    local: around(rank - (rank % ranksPerHost), ranksPerHost, 1),
  };
}

const trips = 10;
const repeats = 9;
const streamMessages = 64;
const streamMessageBytes = 32 << 10;
const sumBytes = 256 << 10;
const reductionRepeats = 8;
/** Lower bounds for measured times. They keep the cost model finite if the clock measures 0. */
const minSeconds = 1e-7;
const minSecondsPerByte = 1e-11;

/**
 * Measures this rank's link and reduction speed. All ranks call this function concurrently, so links carry traffic in
 * both directions, as in an all-reduce. If there is only one rank, `probe` is undefined.
 *
 * With P ranks, a latency of α, and a CPU overhead of o per send or receive:
 * - Sending an empty message to the next rank takes α + 2o.
 * - Sending an empty message to every other rank takes α + 2(P − 1)o.
 *
 * Both times are measured as medians, so that they include the CPU contention that training will also see. The time per
 * byte, β, comes from the fastest of several streams of large messages.
 */
export function calibrate(probe: Probe | undefined, worldSize: number, seconds: () => number): LinkConstants {
  const gammaSecondsPerByte = measureReduction(worldSize, seconds);
  if (probe === undefined)
    return { alphaSeconds: 0, betaSecondsPerByte: minSecondsPerByte, gammaSecondsPerByte, overheadSeconds: 0 };
  const measure = (operation: () => void, times = 1) =>
    Array.from({ length: repeats }, () => {
      const start = seconds();
      for (let i = 0; i < times; i++) operation();
      return (seconds() - start) / times;
    });
  const stream = () => probe.next(streamMessages, streamMessageBytes);
  measure(stream); // warms up
  // Time a series of messages, each sent after the previous one has arrived. A single message could arrive before this
  // rank starts waiting, which would hide the latency.
  const one = median(measure(() => probe.next(1, 0), trips));
  const all = median(measure(() => probe.allToAll(), trips));
  // With two ranks, `one` and `all` measure the same thing, so latency and overhead cannot be told apart. Count the
  // whole time as latency. This is harmless, because for two ranks the cost model needs only the combined time.
  const overheadSeconds = Math.max(minSeconds, worldSize > 2 ? (all - one) / (worldSize - 2) / 2 : 0);
  const transfer = Math.min(...measure(stream)) - one;
  return {
    alphaSeconds: Math.max(minSeconds, one - 2 * overheadSeconds),
    betaSecondsPerByte: Math.max(minSecondsPerByte, transfer / (streamMessages * streamMessageBytes)),
    gammaSecondsPerByte,
    overheadSeconds,
  };
}

/**
 * Merges the calibration results of all ranks. For bandwidth, takes the slowest link, since that link limits every
 * rank. For all other constants, takes the median.
 */
export function mergeConstants(all: readonly LinkConstants[]): LinkConstants {
  const local = all.flatMap((c) => c.localBetaSecondsPerByte ?? []);
  return {
    alphaSeconds: median(all.map((c) => c.alphaSeconds)),
    betaSecondsPerByte: Math.max(...all.map((c) => c.betaSecondsPerByte)),
    gammaSecondsPerByte: median(all.map((c) => c.gammaSecondsPerByte)),
    overheadSeconds: median(all.map((c) => c.overheadSeconds)),
    ...(local.length > 0 && { localBetaSecondsPerByte: Math.max(...local) }),
  };
}

/** Reduction time in seconds per incoming byte. */
function measureReduction(worldSize: number, seconds: () => number): number {
  const inputs = Math.min(4, Math.max(2, worldSize));
  const scratch = (inputs + 1) * sumBytes;
  const { sum } = createKernel(sharedMemory(scratch + scratchBytes(inputs)), scratch);
  const sources = Array.from({ length: inputs }, (_, i) => (i + 1) * sumBytes);
  const times: number[] = [];
  for (let i = 0; i < reductionRepeats; i++) {
    const start = seconds();
    sum(0, sources, sumBytes);
    times.push(seconds() - start);
  }
  return Math.max(minSeconds, median(times)) / ((inputs - 1) * sumBytes);
}

/** Returns the lower median if the count is even. */
export function median(values: readonly number[]): number {
  const middle = values.toSorted((a, b) => a - b)[(values.length - 1) >> 1];
  if (middle === undefined) throw new RangeError('median of an empty list');
  return middle;
}
