import { createKernel, scratchBytes, sharedMemory } from './reduce/kernel.ts';
import type { LinkConstants, Ranks } from './types.ts';

/** Exchanges of messages whose time is measured. */
export interface Probe {
  /** Sends `count` messages of `bytes` to the next rank, and receives as many from the previous one. */
  next(count: number, bytes: number): void;
  /** Sends an empty message to every other rank, and receives one from each. */
  everybody(): void;
}

/** During the measurement a rank sends to `next` and receives from `previous`. */
interface Neighbours {
  next: number;
  previous: number;
}

/**
 * The neighbours of a rank over the network and within its host. Over the network, all ranks of a host send to the next
 * host at the same time, as in an exchange, so each measures its share of the host's link. `local` is left out if there
 * is only one host, or one rank on each.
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
const sums = 8;
/** The smallest results. They keep the cost formulas finite if the clock measures 0. */
const minSeconds = 1e-7;
const minSecondsPerByte = 1e-11;

/**
 * Measures this rank's link, and how fast the rank adds. All ranks call it at the same time, so each link carries data
 * in both directions, as in an exchange. `probe` is undefined if there is only one rank.
 *
 * - α + 2o is the time of an empty message to the next rank.
 * - α + 2(P − 1)o is the time of an empty message to every other rank.
 * - β follows from the best time of many large messages in a row.
 *
 * The first two are medians: ranks that share cores wait for their turn, here as in the training.
 */
export function calibrate(probe: Probe | undefined, worldSize: number, seconds: () => number): LinkConstants {
  const gammaSecondsPerByte = summingRate(worldSize, seconds);
  if (probe === undefined)
    return { alphaSeconds: 0, betaSecondsPerByte: minSecondsPerByte, gammaSecondsPerByte, overheadSeconds: 0 };
  const measure = (act: () => void, times = 1) =>
    Array.from({ length: repeats }, () => {
      const start = seconds();
      for (let i = 0; i < times; i++) act();
      return (seconds() - start) / times;
    });
  const stream = () => probe.next(streamMessages, streamMessageBytes);
  measure(stream); // warms up
  // A single message may arrive before this rank waits for it. In a series, each is sent only after the previous one
  // has arrived.
  const one = median(measure(() => probe.next(1, 0), trips));
  const all = median(measure(() => probe.everybody(), trips));
  // With two ranks both times are the same. Then only α + 2o is known, which is all that the formulas need.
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
 * Combines the measurements of all ranks into the constants that all of them use: the slowest link, since everybody
 * waits for it, and the median of everything else.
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

/** Seconds to add one incoming byte. */
function summingRate(worldSize: number, seconds: () => number): number {
  const inputs = Math.min(4, Math.max(2, worldSize));
  const scratch = (inputs + 1) * sumBytes;
  const { sum } = createKernel(sharedMemory(scratch + scratchBytes(inputs)), scratch);
  const sources = Array.from({ length: inputs }, (_, i) => (i + 1) * sumBytes);
  const times: number[] = [];
  for (let i = 0; i < sums; i++) {
    const start = seconds();
    sum(0, sources, sumBytes);
    times.push(seconds() - start);
  }
  return Math.max(minSeconds, median(times)) / ((inputs - 1) * sumBytes);
}

/** The median; of an even number of values, the lower of the two in the middle. */
function median(values: readonly number[]): number {
  const middle = values.toSorted((a, b) => a - b)[(values.length - 1) >> 1];
  if (middle === undefined) throw new RangeError('median of nothing');
  return middle;
}
