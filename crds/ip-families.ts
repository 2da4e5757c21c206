import { networkInterfaces } from 'node:os';

function localAddresses(): string[] {
  try {
    return Object.values(networkInterfaces()).flatMap((entries = []) => entries.map(({ address }) => address));
  } catch {
    // Some sandboxes deny the netlink socket.
    return [];
  }
}

/** Binds all interfaces. `::` accepts both IP families, but cannot be bound if the kernel has no IPv6. */
export function wildcardAddress(addresses = localAddresses()): string {
  return addresses.some((address) => address.includes(':')) ? '::' : '0.0.0.0';
}

export function loopbackAddress(addresses = localAddresses()): string {
  return addresses.includes('::1') && !addresses.includes('127.0.0.1') ? '::1' : '127.0.0.1';
}
