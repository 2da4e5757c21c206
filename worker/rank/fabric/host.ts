import type { NetworkInterfaceInfo } from 'node:os';
import path from 'node:path';
import { listOptional, readOptional } from '@hayate/crds/optional-input.ts';
import type { NcclSettings } from './nccl-log.ts';

/** What the container offers for RDMA. */
export interface RdmaHost {
  /** Whether the container has a verbs device, as an RDMA device plugin provides it. */
  hasDevice: boolean;
  /** The node's adapters. They are visible in sysfs even if the container may not use them. */
  adapters: readonly { name: string; isActive: boolean; isEfa: boolean }[];
  /** Whether the process has loaded libibverbs. NCCL 2.32 tries to, and does not log a failure. */
  hasVerbs: boolean;
  /** Infinity if it is unlimited or unknown, or if the process has CAP_IPC_LOCK. */
  memlockBytes: number;
}

const ipcLockCapability = 1n << 14n;
/** NCCL uses at most this many socket interfaces. */
const maxSocketInterfaces = 16;

/** Reads /dev, /sys and /proc under `root`. */
export function readRdmaHost(root: string): RdmaHost {
  const devices = path.join(root, 'sys/class/infiniband');
  const adapters = listOptional(devices).map((name) => ({
    name,
    isActive: listOptional(path.join(devices, name, 'ports')).some((port) =>
      /\bACTIVE\b/.test(readOptional(path.join(devices, name, 'ports', port, 'state'))),
    ),
    isEfa: /^DRIVER=efa$/m.test(readOptional(path.join(devices, name, 'device/uevent'))),
  }));
  const limit = /^Max locked memory +(\d+)/m.exec(readOptional(path.join(root, 'proc/self/limits')))?.[1];
  const capabilities = /^CapEff:\s+(\w+)/m.exec(readOptional(path.join(root, 'proc/self/status')))?.[1] ?? '0';
  const isExempt = (BigInt(`0x${capabilities}`) & ipcLockCapability) !== 0n;
  return {
    hasDevice: listOptional(path.join(root, 'dev/infiniband')).some((name) => name.startsWith('uverbs')),
    adapters,
    hasVerbs: readOptional(path.join(root, 'proc/self/maps')).includes('/libibverbs.so'),
    memlockBytes: limit === undefined || isExempt ? Infinity : Number(limit),
  };
}

/** NCCL's settings in its own order of precedence: the environment, the user's file, and /etc/nccl.conf. */
export function readNcclSettings(env: NcclSettings, root: string): NcclSettings {
  const files = ['/etc/nccl.conf', env['NCCL_CONF_FILE'] || path.join(env['HOME'] ?? '/', '.nccl.conf')];
  const lines = files.flatMap((file) => [...readOptional(path.join(root, file)).matchAll(/^(NCCL_\w+)=(.*)$/gm)]);
  return {
    ...Object.fromEntries(lines.map(([, name, value]) => [name, value])),
    ...Object.fromEntries(Object.entries(env).filter(([name]) => name.startsWith('NCCL_'))),
  };
}

/**
 * Returns the NCCL_SOCKET_IFNAME of the interface with the pod's address. By default, NCCL takes the first interface,
 * which on the host's network may be a bridge or a rail with no route to the other workers.
 */
export function socketInterface(
  podIp: string | undefined,
  interfaces: NodeJS.Dict<readonly Pick<NetworkInterfaceInfo, 'address'>[]>,
): string | undefined {
  const [name, own] = Object.entries(interfaces).find(([, all]) => all?.some(({ address }) => address === podIp)) ?? [];
  // If the pod's address is on the loopback interface, as on some routed nodes, NCCL would use 127.0.0.1.
  if (own?.[0]?.address === '127.0.0.1' && podIp !== '127.0.0.1') return undefined;
  // Without the equals sign, eth1 would also match eth10.
  return name === undefined ? undefined : `=${name}`;
}

/** The first routable address of each interface that an NCCL_SOCKET_IFNAME selects, such as `^=docker0,lo` or `eth`. */
export function socketHosts(
  ifname: string | undefined,
  interfaces: NodeJS.Dict<readonly Pick<NetworkInterfaceInfo, 'address'>[]>,
): string[] {
  const [, excludes, isExact, names] = /^(\^?)(=?)(.+)/.exec(ifname ?? '') ?? [];
  if (names === undefined) return [];
  const matches = (name: string) => names.split(',').some((each) => (isExact ? name === each : name.startsWith(each)));
  return Object.entries(interfaces)
    .filter(([name]) => matches(name) !== Boolean(excludes))
    .flatMap(([, all]) => all?.find(({ address }) => !address.startsWith('fe80:'))?.address ?? [])
    .slice(0, maxSocketInterfaces);
}

/** Identifies the node. Its containers share the kernel's random boot ID, unless NCCL_HOSTID overrides it for NCCL. */
export function readNodeId(settings: NcclSettings, root: string): string | undefined {
  // Truncated, because every rank receives the IDs of all others.
  const bootId = readOptional(path.join(root, 'proc/sys/kernel/random/boot_id')).slice(0, 13);
  return settings['NCCL_HOSTID'] || bootId || undefined;
}
