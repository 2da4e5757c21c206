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
 * Finds network links that have failed since the ranks connected for the all-reduce. The first rank of each worker
 * checks its RDMA ports and probes two workers on other nodes. The cost per worker is therefore independent of the
 * job's size. See docs/design/communication.md.
 */
export class LinkCheck {
  readonly #place: Place;
  readonly #fabric: Fabric | undefined;
  readonly #reaches: typeof isReachable;
  #peers: PeerAddress[][] = [];
  #watched: PeerAddress[] = [];
  #adapters: string[] = [];

  constructor(place: Place, fabric: Fabric | undefined, reaches = isReachable) {
    this.#place = place;
    this.#fabric = place.rank % place.processesPerWorker === 0 ? fabric : undefined;
    this.#reaches = reaches;
  }

  /** Chooses the workers to probe. Until {@link connected} is called, only one address of each worker is probed. */
  connecting(ranks: readonly Pick<PeerInfo, 'host' | 'ncclHosts' | 'node'>[]): void {
    this.#peers = probedRanks(this.#place, ranks).map((rank) => {
      const { host, ncclHosts } = ranks[rank]!;
      return (ncclHosts.length > 0 || host === undefined ? ncclHosts : [host]).map((each) => ({ rank, host: each }));
    });
    this.#watched = this.#peers.flatMap((addresses) => addresses.slice(0, 1));
  }

  /** Records which adapters and addresses work at startup. Later checks report failures only among these. */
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

/**
 * Returns two ranks to probe, one on each of the next two nodes in rank order. Two nodes are probed to locate a fault:
 * if both probes fail, the fault is probably on this rank's own node.
 */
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

/**
 * Probes connect to the port of the TCP discard service, so that they do not disturb NCCL. Nothing needs to listen on
 * this port, because even a refused connection proves that a route exists.
 */
const probePort = 9;

/** The error codes that indicate a broken route. Other errors, such as EMFILE, say nothing about the network. */
const noRoute = /^E(?:HOST|NET)(?:UNREACH|DOWN)$/;

async function isReachable(host: string): Promise<boolean> {
  const socket = connect(probePort, host).unref();
  const answer = once(socket, 'connect').then(
    () => true,
    ({ code = '' }: NodeJS.ErrnoException) => !noRoute.test(code),
  );
  // The event loop runs timers before I/O callbacks. If the loop is busy, the timeout may fire although an answer has
  // already arrived. So after the timeout, wait for one more turn of the loop.
  const timeout = sleep(linkCheckMs.probe, undefined, { ref: false }).then(() => setImmediate(false));
  return await Promise.race([answer, timeout]).finally(() => socket.destroy());
}
