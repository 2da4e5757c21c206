import { hasHostGroups } from '../collective/groups.ts';
import {
  type AllReduceTime,
  bucketBytes,
  type Collective,
  type LinkConstants,
  type Ranks,
  type RanksAndChunks,
  type ScheduledBucket,
  shardedSentBytes,
} from '../types.ts';

/**
 * Duration of an all-reduce of `bytes` on idle links. See docs/design/communication.md for the formulas.
 *
 * The formulas follow Thakur, Rabenseifner, Gropp, "Optimization of Collective Communication Operations in MPICH",
 * IJHPCA 19(1), 2005. The per-message overhead `o` is from LogGP (Alexandrov et al., SPAA 1995).
 */
export function allReduceSeconds(
  collective: Collective,
  bytes: number,
  ranks: RanksAndChunks,
  constants: LinkConstants,
): number {
  const { alphaSeconds: alpha, betaSecondsPerByte: beta, gammaSecondsPerByte: gamma, overheadSeconds: o } = constants;
  const { localBetaSecondsPerByte: localBeta = beta } = constants;
  const { worldSize } = ranks;
  const local = Math.min(ranks.ranksPerHost, worldSize);
  const peers = worldSize - 1;
  if (peers === 0) return 0;
  /** Seconds to send a byte to every other rank. */
  const toAll = (worldSize - local) * beta + (local - 1) * localBeta;
  switch (collective) {
    case 'nccl':
      return constants.allReduceTimes
        ? interpolate(constants.allReduceTimes, bytes)
        : ncclSeconds(bytes, { worldSize, ranksPerHost: local }, constants);
    case 'one-shot':
      return alpha + 2 * peers * o + bytes * (toAll + peers * gamma);
    case 'recursive-doubling': {
      const rounds = Math.log2(worldSize);
      const localRounds = Math.log2(local);
      const sending = (rounds - localRounds) * beta + localRounds * localBeta;
      // Recursive doubling does not pipeline its chunks: each chunk completes all rounds before the next chunk starts.
      const chunks = Math.max(1, Math.ceil(bytes / (ranks.chunkBytes ?? Infinity)));
      return chunks * rounds * (alpha + 2 * o) + bytes * (sending + rounds * gamma);
    }
    case 'two-shot': {
      const reduction = (peers / worldSize) * gamma;
      if (!hasHostGroups(ranks)) return 2 * alpha + 4 * peers * o + bytes * ((2 / worldSize) * toAll + reduction);
      const hosts = worldSize / local;
      const sending = (2 / local) * ((local - 1) * localBeta + ((hosts - 1) / hosts) * beta);
      return 4 * alpha + 4 * (local + hosts - 2) * o + bytes * (sending + reduction);
    }
  }
}

/** Duration of a bucket's collective on idle links. */
export function collectiveSeconds(bucket: ScheduledBucket, ranks: RanksAndChunks, constants: LinkConstants): number {
  const { level, shards = 1 } = bucket;
  if (level === undefined) return allReduceSeconds(bucket.collective, bucketBytes(bucket), ranks, constants);
  const { alphaSeconds, betaSecondsPerByte, localBetaSecondsPerByte, overheadSeconds, allReduceTimes } = constants;
  const sentBytes = shardedSentBytes(bucket);
  const reduction = bucket.phase === 'reduce-scatter' ? sentBytes * constants.gammaSecondsPerByte : 0;
  if (level === 'betweenPods')
    return (
      Math.log2(shards) * alphaSeconds +
      reduction +
      (sentBytes * 8 * ranks.ranksPerHost) / nodeBitsPerSecond(constants, ranks)
    );
  // On a multi-node job, the measured NCCL times do not reveal the bandwidth within a node. In that case, assume that
  // the GPUs of a node are connected by NVLink.
  const isUnknown = allReduceTimes !== undefined && ranks.worldSize > ranks.ranksPerHost;
  const beta = localBetaSecondsPerByte ?? (isUnknown ? 8 / nvlinkBitsPerSecond : betaSecondsPerByte);
  return 2 * (shards - 1) * overheadSeconds + reduction + sentBytes * beta;
}

/** The bus bandwidth of eight H100 GPUs connected by NVLink (NVIDIA/nccl-tests#212). */
export const nvlinkBitsPerSecond = 2960e9;

/**
 * Returns the total bit rate of a node's network. If `betaSecondsPerByte` was measured with NCCL, it already describes
 * the whole node. Otherwise it describes one CPU rank's share of the network, so the rate is multiplied by the number
 * of ranks per node.
 */
export function nodeBitsPerSecond({ betaSecondsPerByte, allReduceTimes }: LinkConstants, { ranksPerHost }: Ranks) {
  return (8 * (allReduceTimes ? 1 : ranksPerHost)) / betaSecondsPerByte;
}

export interface Link {
  /** The total rate of a node's network links. */
  bitsPerSecond: number;
  /** The rate within a node. Defaults to NVLink's. */
  localBitsPerSecond?: number | undefined;
  /** Defaults to 50 µs. */
  latencySeconds?: number | undefined;
}

/** Returns cost constants for an unmeasured link. The message overhead and reduction cost are typical Linux values. */
export function assumedConstants(link: Link, ranksPerHost: number, device: 'cpu' | 'gpu'): LinkConstants {
  return {
    alphaSeconds: link.latencySeconds ?? 50e-6,
    betaSecondsPerByte: (8 * ranksPerHost) / link.bitsPerSecond,
    localBetaSecondsPerByte: 8 / (link.localBitsPerSecond ?? nvlinkBitsPerSecond),
    gammaSecondsPerByte: device === 'cpu' ? 2e-10 : 1e-12,
    overheadSeconds: 4e-6,
  };
}

/** Returns the bytes that each rank sends in a ring all-reduce. nccl-tests defines bus bandwidth with this number. */
export function busBytes(bytes: number, worldSize: number): number {
  return (2 * (worldSize - 1) * bytes) / worldSize;
}

/**
 * Estimates the time of an all-reduce of `bytes` by linear interpolation between the measurements in `times`. Below the
 * smallest measured size, the time is constant. Above the largest measured size, the time is proportional to `bytes`.
 */
function interpolate(times: readonly AllReduceTime[], bytes: number): number {
  const at = times.findIndex((time) => time.bytes >= bytes);
  if (at === 0) return times[0]!.seconds;
  if (at < 0) return (bytes * times.at(-1)!.seconds) / times.at(-1)!.bytes;
  const low = times[at - 1]!;
  const high = times[at]!;
  return low.seconds + ((bytes - low.bytes) * (high.seconds - low.seconds)) / (high.bytes - low.bytes);
}

/**
 * Estimates the time of NCCL's ring or tree all-reduce, whichever is faster. The hop counts are from NCCL's
 * src/graph/tuning.cc. A hop takes `alpha` seconds between nodes, and `o` seconds within a node.
 *
 * NCCL runs one ring per GPU, so the ring algorithm uses all network links of a node at once. The tree algorithm
 * normally reaches half of the ring algorithm's bandwidth. The exception is a job with exactly two nodes, where the
 * tree algorithm sends the buffer only once in each direction.
 */
function ncclSeconds(bytes: number, { worldSize, ranksPerHost }: Ranks, constants: LinkConstants): number {
  const { alphaSeconds: alpha, betaSecondsPerByte: beta, overheadSeconds: o } = constants;
  const { localBetaSecondsPerByte: localBeta = beta } = constants;
  const hosts = worldSize / ranksPerHost;
  const busBeta = Math.max(hosts > 1 ? beta / ranksPerHost : 0, ranksPerHost > 1 ? localBeta : 0);
  const sending = busBytes(bytes, worldSize) * busBeta;
  const ring = 2 * (hosts - 1) * alpha + 2 * (worldSize - hosts) * o + sending;
  const localSending = ranksPerHost > 1 ? busBytes(bytes, worldSize) * localBeta : 0;
  const treeSending = hosts === 2 ? Math.max((bytes * beta) / ranksPerHost, 2 * localSending) : 2 * sending;
  const tree = 2 * Math.log2(hosts) * alpha + 2 * (ranksPerHost - 1) * o + treeSending;
  return Math.min(ring, tree);
}

/**
 * Returns a lower bound on the time that any all-reduce algorithm spends transferring `bytes`. If there are several
 * hosts, the bound counts only the transfers between hosts.
 */
export function minSeconds(bytes: number, { worldSize, ranksPerHost }: Ranks, constants: LinkConstants): number {
  const { betaSecondsPerByte, localBetaSecondsPerByte = betaSecondsPerByte } = constants;
  if (constants.allReduceTimes) return busBytes(bytes, worldSize) * betaSecondsPerByte;
  const hosts = worldSize / ranksPerHost;
  return hosts > 1
    ? ((2 * (hosts - 1)) / worldSize) * bytes * betaSecondsPerByte
    : ((2 * (worldSize - 1)) / worldSize) * bytes * localBetaSecondsPerByte;
}
