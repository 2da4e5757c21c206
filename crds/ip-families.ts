import { networkInterfaces } from 'node:os';

function localAddresses(): string[] {
  try {
    return Object.values(networkInterfaces()).flatMap((entries = []) => entries.map(({ address }) => address));
  } catch {
    // Report no addresses if listing the interfaces fails. Listing needs a netlink socket, which some sandboxes deny.
    return [];
  }
}

/** Returns the address that binds all interfaces: `::` (both IP families) if the host has IPv6, otherwise `0.0.0.0`. */
export function wildcardAddress(addresses = localAddresses()): string {
  return addresses.some((address) => address.includes(':')) ? '::' : '0.0.0.0';
}

export function loopbackAddress(addresses = localAddresses()): string {
  return addresses.includes('::1') && !addresses.includes('127.0.0.1') ? '::1' : '127.0.0.1';
}
