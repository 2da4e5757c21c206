import type { NetworkInterfaceInfo } from 'node:os';
import path from 'node:path';
import { listOptional, readOptional } from '@hayate/crds/optional-input.ts';
import type { NcclSettings } from './nccl-log.ts';

export interface RdmaHost {
  /** Whether the container has a /dev/infiniband/uverbs device. An RDMA device plugin provides these devices. */
  hasDevice: boolean;
  /** The node's adapters. They are visible in sysfs even if the container may not use them. */
  adapters: readonly { name: string; isActive: boolean; isEfa: boolean }[];
  /** Whether the process has loaded libibverbs. This is read from /proc, as NCCL 2.32 does not log a failed load. */
  hasVerbs: boolean;
  /** The limit on locked memory. Infinity if the limit is absent or unknown, or if the process has CAP_IPC_LOCK. */
  memlockBytes: number;
}

const ipcLockCapability = 1n << 14n;
/** NCCL uses at most this many socket interfaces. */
const maxSocketInterfaces = 16;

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

/** Reads NCCL's settings. As in NCCL, the environment overrides the user's file, which overrides /etc/nccl.conf. */
export function readNcclSettings(env: NcclSettings, root: string): NcclSettings {
  const files = ['/etc/nccl.conf', env['NCCL_CONF_FILE'] || path.join(env['HOME'] ?? '/', '.nccl.conf')];
  const lines = files.flatMap((file) => [...readOptional(path.join(root, file)).matchAll(/^(NCCL_\w+)=(.*)$/gm)]);
  return {
    ...Object.fromEntries(lines.map(([, name, value]) => [name, value])),
    ...Object.fromEntries(Object.entries(env).filter(([name]) => name.startsWith('NCCL_'))),
  };
}

/**
 * Returns an NCCL_SOCKET_IFNAME value that selects the interface with the pod's IP. By default, NCCL uses the first
 * interface. With host networking, that interface may have no route to the other workers.
 */
export function socketInterface(
  podIp: string | undefined,
  interfaces: NodeJS.Dict<readonly Pick<NetworkInterfaceInfo, 'address'>[]>,
): string | undefined {
  const [name, own] = Object.entries(interfaces).find(([, all]) => all?.some(({ address }) => address === podIp)) ?? [];
  // Some nodes put the pod's IP on the loopback interface. Do not select that interface, as NCCL would use 127.0.0.1.
  if (own?.[0]?.address === '127.0.0.1' && podIp !== '127.0.0.1') return undefined;
  // Without the equals sign, eth1 would also match eth10.
  return name === undefined ? undefined : `=${name}`;
}

/** Returns one routable address per interface that `ifname` selects. `ifname` has the syntax of NCCL_SOCKET_IFNAME. */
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

/** Returns NCCL_HOSTID if it is set, and otherwise the kernel's boot ID, which all containers on a node share. */
export function readNodeId(settings: NcclSettings, root: string): string | undefined {
  // Shorten the ID to keep messages small, because every rank receives the node IDs of all ranks.
  const bootId = readOptional(path.join(root, 'proc/sys/kernel/random/boot_id')).slice(0, 13);
  return settings['NCCL_HOSTID'] || bootId || undefined;
}
