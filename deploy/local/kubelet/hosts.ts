import { renameSync, writeFileSync } from 'node:fs';
import { type HostPorts, localPodIp } from '@hayate/crds/host-ports.ts';
import { controllerOf } from '@hayate/operator/kube/object.ts';
import type { Pod } from './pod.ts';

/**
 * Returns one entry for each port of a pod. An entry maps `DNS name:container port` to the `IP:port` on this machine
 * that serves the container port.
 */
function entriesOf({ metadata, spec: { hostname, subdomain } }: Pod, hostPorts: HostPorts): [string, string][] {
  if (hostname === undefined || subdomain === undefined) return [];
  const name = `${hostname}.${subdomain}.${metadata.namespace}.svc`;
  return Object.entries(hostPorts).map(([from, to]) => [`${name}:${from}`, `${localPodIp}:${to}`]);
}

/** Stands in for cluster DNS. Workers look up addresses in a JSON file, and this class rewrites it on every change. */
export class HostsFile {
  readonly #path: string;
  /** The addresses of each DNS name. If several pods have the same name, only the last address goes into the file. */
  readonly #names = new Map<string, string[]>();

  constructor(path: string) {
    this.#path = path;
    this.#write();
  }

  /**
   * Registers a pod's address under its DNS name. A restarted job may create a pod while the old pod of that name still
   * exists. The name then resolves to the new pod. However, a pod without a controller never takes over a name.
   */
  add(pod: Pod, hostPorts: HostPorts): void {
    const isOwned = controllerOf(pod) !== undefined;
    for (const [name, address] of entriesOf(pod, hostPorts)) {
      const others = this.#names.get(name) ?? [];
      this.#names.set(name, isOwned ? [...others, address] : [address, ...others]);
    }
    this.#write();
  }

  /** Removes a pod's address from its DNS name. The name then resolves to an older pod with the same name, if any. */
  remove(pod: Pod, hostPorts: HostPorts): void {
    for (const [name, address] of entriesOf(pod, hostPorts)) {
      const left = this.#names.get(name)?.filter((other) => other !== address) ?? [];
      if (left.length === 0) this.#names.delete(name);
      else this.#names.set(name, left);
    }
    this.#write();
  }

  #write(): void {
    const temporary = `${this.#path}.new`;
    const addresses = Object.fromEntries([...this.#names].map(([name, all]) => [name, all.at(-1)]));
    writeFileSync(temporary, `${JSON.stringify(addresses, null, 2)}\n`);
    renameSync(temporary, this.#path);
  }
}
