import { lookup } from 'node:dns/promises';
import { readFile } from 'node:fs/promises';
import { setTimeout as sleep } from 'node:timers/promises';

export interface Address {
  host: string;
  port: number;
}

/** Splits `host:port` (or `[v6]:port`). Throws an error that quotes a wrong address. */
export function parseAddress(text: string): Address {
  const match = /^(?:\[([^\]]+)\]|([^:]+)):(\d{1,5})$/.exec(text);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3]);
  if (host === undefined || !(port >= 1 && port <= 65_535)) {
    throw new Error(`peers: "${text}" is not host:port`);
  }
  return { host, port };
}

/** `host:port` with brackets where IPv6 needs them. */
export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/**
 * Resolves names of pods by the JSON file `hostsFile` (`name:port` → `ip:port`), or by DNS if there is none. Both know
 * a pod only some time after it was created, so they are asked again until `signal` aborts.
 */
export function resolver(hostsFile: string | undefined): (peer: Address, signal: AbortSignal) => Promise<Address> {
  return async (peer, signal) => {
    // Ever longer: pods may wait long for one that has no node yet, and each look-up is several questions to the cluster's DNS.
    for (let waitMs = 100; ; waitMs = Math.min(1.5 * waitMs, 1000)) {
      const address = hostsFile === undefined ? await fromDns(peer) : await fromFile(hostsFile, peer);
      if (address !== undefined) return address;
      await sleep(waitMs, undefined, { signal });
    }
  };
}

async function fromDns({ host, port }: Address): Promise<Address | undefined> {
  try {
    return { host: (await lookup(host)).address, port };
  } catch {
    return undefined;
  }
}

/** A file that is missing, half written or without the name is read again later. IP addresses need no entry. */
async function fromFile(file: string, peer: Address): Promise<Address | undefined> {
  if (/^[\d.]+$|:/.test(peer.host)) return peer;
  try {
    const names = JSON.parse(await readFile(file, 'utf8')) as Record<string, unknown>;
    const address = names[formatAddress(peer)];
    return typeof address === 'string' ? parseAddress(address) : undefined;
  } catch {
    return undefined;
  }
}
