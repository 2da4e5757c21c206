import { setTimeout as sleep } from 'node:timers/promises';
import type { Credentials } from '@hayate/crds/credentials.ts';
import type { Reachability } from '@hayate/crds/worker-report.ts';
import { type Address, formatAddress } from '../../communication/transport/connector.ts';
import type { Announcement } from '../../membership/generated/control.ts';
import { localAddressFor } from '../../membership/hosts.ts';
import type { Announcements } from '../../membership/recovery/announcements.ts';
import { RecoveryPeer } from '../../membership/recovery/service.ts';

const maxConcurrentCalls = 32;
/** The maximum number of peers per list in a reachability report. It keeps the report small for a large job. */
const maxListedPeers = 16;

export interface Announcer {
  credentials: Credentials;
  announcements: Announcements;
  own: Announcement;
  /** Set on rank 0: the address that it listens on. */
  coordinator: Address | undefined;
  /** Looks up a peer's IP address. Resolves to undefined if the peer's host name is unknown. */
  resolve: (peer: Address) => Promise<Address | undefined>;
  /** Runs after each request to a peer. The argument is undefined if all peers with a known address have answered. */
  onReachability: (reachability: Reachability | undefined) => void;
}

/**
 * Tells each peer which attempt this rank belongs to, and learns rank 0's address from the answers. Retries until each
 * peer confirms the attempt and knows rank 0's address. The requests also test the network, because a running worker
 * always answers, even while it compiles. If a peer does not answer, this function keeps retrying instead of failing,
 * because the peer may not have started yet.
 * @param isNeeded whether the peer at an index still needs the announcement
 */
export async function announce(
  { credentials, announcements, own, coordinator, resolve, onReachability }: Announcer,
  peers: readonly Address[],
  signal: AbortSignal,
  isNeeded: (index: number) => boolean = () => true,
): Promise<void> {
  const calls = new Map<string, { index: number; isAnswered: boolean }>();
  const report = () => {
    const listed = (matches: (each: { index: number; isAnswered: boolean }) => boolean) =>
      [...calls].flatMap(([address, each]) => (matches(each) ? address : [])).slice(0, maxListedPeers);
    // If a peer has answered at any address, do not report its other addresses as unreached. They are stale.
    const answered = new Set([...calls.values()].flatMap(({ index, isAnswered }) => (isAnswered ? index : [])));
    const unreached = listed(({ index }) => !answered.has(index) && isNeeded(index));
    onReachability(unreached.length === 0 ? undefined : { reached: listed(({ isAnswered }) => isAnswered), unreached });
  };
  const call = async (address: Address) => {
    const rank0 =
      coordinator && formatAddress({ ...coordinator, host: await localAddressFor(address, coordinator.host) });
    return await new RecoveryPeer(formatAddress(address), credentials).announce({ ...own, rank0: rank0 ?? own.rank0 });
  };
  const confirm = async (index: number, peer: Address) => {
    const address = await resolve(peer);
    if (address === undefined) return false;
    const latest = await call(address).catch(() => undefined);
    calls.set(formatAddress(address), { index, isAnswered: latest !== undefined });
    if (latest === undefined) return false;
    // Do not adopt a later attempt from a peer's answer, because that attempt may have replaced this pod.
    if (latest.attempt === own.attempt) announcements.accept(latest);
    return latest.attempt >= own.attempt && latest.rank0 !== undefined;
  };
  const queue = [...peers.entries()];
  const work = async () => {
    let waitMs = 100;
    for (let next = queue.shift(); next !== undefined && !signal.aborted; next = queue.shift()) {
      const isDone = !isNeeded(next[0]) || (await confirm(...next).catch(() => false));
      report();
      if (isDone) continue;
      await sleep(waitMs);
      waitMs = Math.min(1.5 * waitMs, 1000);
      queue.push(next);
    }
  };
  await Promise.all(Array.from({ length: maxConcurrentCalls }, work));
  onReachability(undefined);
}
