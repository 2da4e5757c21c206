/** A thread that measures the latency and bandwidth of the connections to other ranks. See calibrate.ts. */
import { parentPort, workerData } from 'node:worker_threads';
import { calibrate, neighbours, type Probe } from './calibrate.ts';
import { receivers, senders } from './collective/chunks.ts';
import { allRanks } from './collective/groups.ts';
import { type Connection, openStream } from './transport/connection.ts';
import type { LinkConstants } from './types.ts';

export interface CalibrateData {
  rank: number;
  ranksPerHost: number;
  /** One connection per rank. The entry for this rank is undefined. */
  connections: readonly (Connection | undefined)[];
}

const { rank, ranksPerHost, connections } = workerData as CalibrateData;
const ranks = { worldSize: connections.length, ranksPerHost };
const streams = connections.map(openStream);
const header = new Uint8Array(32);
const nothing = new Uint8Array();
/** How many bytes a probe may write before it starts to read. Every socket can buffer at least this much. */
const aheadBytes = 64 << 10;

function probeOf({ next, previous }: { next: number; previous: number }): Probe {
  const to = streams[next]!;
  const from = streams[previous]!;
  const others = allRanks(ranks.worldSize);
  return {
    next(count, bytes) {
      const payload = new Uint8Array(bytes);
      const ahead = Math.min(count, Math.floor(aheadBytes / (bytes + header.length)));
      for (let i = 0; i < count + ahead; i++) {
        if (i < count) to.write(header, payload);
        if (i >= ahead) from.read(header, payload);
      }
    },
    allToAll() {
      for (const other of receivers(rank, others)) streams[other]!.write(header, nothing);
      for (const other of senders(rank, others)) streams[other]!.read(header, nothing);
    },
  };
}

const { network, local } = neighbours(rank, ranks);
const measure = (probe: Probe | undefined) => calibrate(probe, ranks.worldSize, () => performance.now() / 1000);
const constants: LinkConstants = measure(network && probeOf(network));
const localBetaSecondsPerByte = local && measure(probeOf(local)).betaSecondsPerByte;
parentPort!.postMessage({ ...constants, localBetaSecondsPerByte } satisfies LinkConstants);
