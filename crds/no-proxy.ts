import { BlockList, isIP } from 'node:net';

/** The host of a URL, without a trailing dot or the brackets around an IPv6 address. */
export const hostOf = ({ hostname }: URL): string => hostname.replace(/^\[|\]$|\.$/g, '');

const familyOf = (address: string) => (isIP(address) === 6 ? 'ipv6' : 'ipv4');

/** @param ranges addresses, or ranges in CIDR notation */
export function isInRanges(address: string, ranges: readonly string[]): boolean {
  const list = new BlockList();
  for (const range of ranges) {
    const [network = '', given] = range.split('/');
    const maxBits = isIP(network) === 6 ? 128 : 32;
    const bits = Number(given ?? maxBits);
    if (isIP(network) !== 0 && Number.isInteger(bits) && bits >= 0 && bits <= maxBits)
      list.addSubnet(network, bits, familyOf(network));
  }
  return isIP(address) !== 0 && list.check(address, familyOf(address));
}

/** Whether `url` matches one NO_PROXY entry. Unlike Node's own matching, this supports CIDR ranges and subdomains. */
export function matchesNoProxy(entry: string, url: URL): boolean {
  if (entry === '*') return true;
  const [, bracketed, plain, port] = /^(?:\[(.+)\]|([^:]+))(?::(\d+))?$/.exec(entry) ?? [];
  if (port !== undefined && port !== (url.port || (url.protocol === 'https:' ? '443' : '80'))) return false;
  const pattern = bracketed ?? plain ?? entry;
  const host = hostOf(url);
  if (isIP(host) !== 0) return isInRanges(host, [pattern]);
  return `.${host}`.endsWith(`.${pattern.replace(/^\*?\.|\.$/g, '')}`);
}
