import { lookup } from 'node:dns/promises';
import { readFile } from 'node:fs/promises';
import { setTimeout as sleep } from 'node:timers/promises';

export interface Address {
  host: string;
  port: number;
}

/** Parses `host:port` or `[v6]:port`. Throws on an invalid address. */
export function parseAddress(text: string): Address {
  const match = /^(?:\[([^\]]+)\]|([^:]+)):(\d{1,5})$/.exec(text);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3]);
  if (host === undefined || !(port >= 1 && port <= 65_535)) {
    throw new Error(`peers: "${text}" is not host:port`);
  }
  return { host, port };
}

/** Formats `host:port`, with brackets for IPv6. */
export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/**
 * Resolves pod names through the JSON `hostsFile` (`name:port` → `ip:port`) if given, or else DNS. New pods appear in
 * both with a delay, so lookups are retried until `signal` aborts.
 */
export function resolver(hostsFile: string | undefined): (peer: Address, signal: AbortSignal) => Promise<Address> {
  return async (peer, signal) => {
    // Back off: a peer may stay unscheduled for a long time, and each lookup costs several DNS queries.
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

/** Returns undefined if the file is missing, incomplete or lacks the name. IP addresses need no entry. */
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
