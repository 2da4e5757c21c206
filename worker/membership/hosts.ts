import { createSocket } from 'node:dgram';
import { lookup } from 'node:dns/promises';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { type Address, formatAddress } from '../communication/transport/connector.ts';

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

/**
 * Returns a function that resolves pod names, or gives undefined if a pod is not yet known. It uses DNS, unless
 * `hostsFile` names a JSON file that maps `name:port` to `ip:port`.
 * @param onOutcome called after each DNS query. Its argument is an error message if no DNS server answered.
 */
export function resolver(
  hostsFile: string | undefined,
  onOutcome: (problem: string | undefined) => void = () => {},
): (peer: Address) => Promise<Address | undefined> {
  const lookups = new Map<string, number>();
  return async (peer) => {
    if (hostsFile !== undefined) return await fromFile(hostsFile, peer);
    const answer = await lookup(peer.host, { all: true }).catch((error: NodeJS.ErrnoException) => error);
    const isDown = !Array.isArray(answer) && answer.code === 'EAI_AGAIN';
    onOutcome(isDown ? `DNS does not answer (${answer.message})` : undefined);
    // If a name has several addresses, return a different one on each call. DNS may list both a pod on a lost node and
    // the pod that replaced it, so a retry must try another address.
    const hosts = Array.isArray(answer) ? answer.map(({ address }) => address).sort() : [];
    const turn = lookups.get(peer.host) ?? 0;
    lookups.set(peer.host, turn + 1);
    const host = hosts[turn % hosts.length];
    return host === undefined ? undefined : { ...peer, host };
  };
}

/** Returns the local IP address that `peer` should use to reach a server bound to `boundHost`. Sends no packets. */
export async function localAddressFor(peer: Address, boundHost: string): Promise<string> {
  if (boundHost !== '::' && boundHost !== '0.0.0.0') return boundHost;
  const socket = createSocket(peer.host.includes(':') ? 'udp6' : 'udp4');
  try {
    socket.connect(peer.port, peer.host);
    await once(socket, 'connect');
    return socket.address().address;
  } finally {
    socket.close();
  }
}

/** Looks up `peer` in a hosts file. Returns undefined if the file is missing, incomplete or has no such entry. */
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
