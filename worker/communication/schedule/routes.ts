import { chunks } from '../collective/chunks.ts';
import type { Chunk } from '../collective/step.ts';
import type { AllReducePlan, LinkConstants } from '../types.ts';

/** A part of a bucket that a channel exchanges without a break, even if something more urgent is ready. */
export interface Unit extends Chunk {
  channel: number;
}

/**
 * Which threads exchange a bucket. The compute thread exchanges small buckets: it sends on submitting, and receives on
 * waiting for the sum. Channels exchange large buckets, each in one unit or more.
 */
export type Route = { by: 'computeThread' } | { by: 'channels'; units: readonly Unit[] };

/**
 * Most bytes that the compute thread sends to each other rank in a step. They may wait in the socket as long as the
 * other rank computes, so they must fit into its buffers: well over 100 KiB with Linux's defaults.
 */
export const computeThreadBytes = 80 << 10;

/** Larger units are no faster on any link. */
const maxUnitBytes = 4 << 20;
/** Between two units the link is idle for a moment. With smaller ones that would cost more than urgent buckets gain. */
const minSlowUnitBytes = 1 << 20;
/** An urgent bucket may have to wait for one unit of another bucket. That should take no longer than about this. */
const unitSeconds = 10e-3;
/** Below this size, dividing a bucket among channels gains nothing. */
const minUnitBytes = 128 << 10;

/** Size of a unit. It is smaller on slow links. */
export function unitBytesOver({ betaSecondsPerByte }: LinkConstants): number {
  return Math.min(maxUnitBytes, Math.max(minSlowUnitBytes, Math.floor(unitSeconds / betaSecondsPerByte)));
}

/** Who exchanges each bucket; the same on all ranks. */
export function planRoutes({ buckets, worldSize, unitBytes = maxUnitBytes }: AllReducePlan, channels: number): Route[] {
  let room = computeThreadBytes;
  return buckets.map(({ id, elements, collective }): Route => {
    const bytes = 4 * elements;
    if (worldSize === 1 || elements === 0 || (collective === 'one-shot' && bytes <= room)) {
      room -= bytes;
      return { by: 'computeThread' };
    }
    const count = Math.max(Math.ceil(bytes / unitBytes), Math.min(channels, Math.ceil(bytes / minUnitBytes)));
    const unitElements = Math.ceil(elements / count / 16) * 16;
    return {
      by: 'channels',
      units: chunks(0, elements, unitElements).map((unit, i) => ({ ...unit, channel: (id + i) % channels })),
    };
  });
}
