import { once } from 'node:events';
import { connect } from 'node:net';
import { setImmediate, setTimeout as sleep } from 'node:timers/promises';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { linkCheckMs } from '../../membership/blame.ts';
import type { LinkReport, PeerAddress, PeerInfo } from '../../membership/generated/control.ts';
import { activeAdapters } from './diagnosis.ts';
import type { Fabric } from './fabric.ts';

type Place = Pick<WorkerConfig, 'rank' | 'worldSize' | 'processesPerWorker'>;

/**
 * Finds what has broken in the network of the all-reduce since it connected. The first rank of each worker checks its
 * RDMA ports and probes two workers on other nodes, so its cost does not grow with the job.
 * See docs/design/communication.md.
 */
export class LinkCheck {
  readonly #place: Place;
  readonly #fabric: Fabric | undefined;
  readonly #reaches: typeof isReachable;
  /** The addresses of each probed worker. */
  #peers: PeerAddress[][] = [];
  #watched: PeerAddress[] = [];
  #adapters: string[] = [];

  constructor(place: Place, fabric: Fabric | undefined, reaches = isReachable) {
    this.#place = place;
    this.#fabric = place.rank % place.processesPerWorker === 0 ? fabric : undefined;
    this.#reaches = reaches;
  }

  /** Chooses the workers to probe. Call it before the ranks connect. Until then, one address of each is probed. */
  connecting(ranks: readonly Pick<PeerInfo, 'host' | 'ncclHosts' | 'node'>[]): void {
    this.#peers = probedRanks(this.#place, ranks).map((rank) => {
      const { host, ncclHosts } = ranks[rank]!;
      return (ncclHosts.length > 0 || host === undefined ? ncclHosts : [host]).map((each) => ({ rank, host: each }));
    });
    this.#watched = this.#peers.flatMap((addresses) => addresses.slice(0, 1));
  }

  /** Records the adapters and addresses that work at startup. Only these can be blamed for a later hang. */
  connected(): void {
    this.#adapters = this.#activeAdapters();
    this.#watched = [];
    for (const peer of this.#peers.flat()) {
      void this.#reaches(peer.host).then((isReached) => {
        if (isReached) this.#watched.push(peer);
      });
    }
  }

  async run(): Promise<LinkReport> {
    const active = this.#activeAdapters();
    const failed = this.#watched.map(async (peer) => ((await this.#reaches(peer.host)) ? [] : [peer]));
    const downAdapters = this.#adapters.filter((name) => !active.includes(name));
    return { unreachable: (await Promise.all(failed)).flat(), downAdapters };
  }

  #activeAdapters(): string[] {
    return this.#fabric === undefined ? [] : activeAdapters(this.#fabric());
  }
}

/** Returns the ranks to probe: the next workers on two other nodes. Two probes show which end of a link is broken. */
function probedRanks(
  { rank, worldSize, processesPerWorker }: Place,
  ranks: readonly Pick<PeerInfo, 'node'>[],
): number[] {
  if (rank % processesPerWorker !== 0) return [];
  const byNode = new Map<string | number, number>();
  for (let distance = 0; distance < worldSize && byNode.size < 3; distance += processesPerWorker) {
    const other = (rank + distance) % worldSize;
    const node = ranks[other]!.node ?? other;
    if (!byNode.has(node)) byNode.set(node, other);
  }
  return [...byNode.values()].slice(1);
}

/** Probes go to the discard port, where NCCL does not listen. A refused connection also proves that a route exists. */
const probePort = 9;

/** The error codes that mean a broken route. Others, such as too many open files, say nothing about the network. */
const noRoute = /^E(?:HOST|NET)(?:UNREACH|DOWN)$/;

async function isReachable(host: string): Promise<boolean> {
  const socket = connect(probePort, host).unref();
  const answer = once(socket, 'connect').then(
    () => true,
    ({ code = '' }: NodeJS.ErrnoException) => !noRoute.test(code),
  );
  // Yield once after the timeout, because a busy event loop runs timers before it reads an answer that has arrived.
  const timeout = sleep(linkCheckMs.probe, undefined, { ref: false }).then(() => setImmediate(false));
  return await Promise.race([answer, timeout]).finally(() => socket.destroy());
}
