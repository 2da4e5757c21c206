import { renameSync, writeFileSync } from 'node:fs';
import { type HostPorts, localPodIp } from '@hayate/crds/host-ports.ts';
import { controllerOf } from '@hayate/operator/kube/object.ts';
import type { Pod } from './pod.ts';

/** For each port of a pod, its DNS name on Kubernetes with the container port, and its address on this machine. */
function entriesOf({ metadata, spec: { hostname, subdomain } }: Pod, hostPorts: HostPorts): [string, string][] {
  if (hostname === undefined || subdomain === undefined) return [];
  const name = `${hostname}.${subdomain}.${metadata.namespace}.svc`;
  return Object.entries(hostPorts).map(([from, to]) => [`${name}:${from}`, `${localPodIp}:${to}`]);
}

/** The host names of a cluster, in a JSON file that is replaced at every change. Processes read it again to find newer pods, as with DNS. */
export class HostsFile {
  readonly #path: string;
  /** Addresses of each name; the last one counts. */
  readonly #names = new Map<string, string[]>();

  constructor(path: string) {
    this.#path = path;
    this.#write();
  }

  /**
   * Adds a pod's address to a name. The newest pod gets the name, since a new attempt may start before the old pod is gone.
   * A pod without a controller never takes the name from another pod.
   */
  add(pod: Pod, hostPorts: HostPorts): void {
    const isOwned = controllerOf(pod) !== undefined;
    for (const [name, address] of entriesOf(pod, hostPorts)) {
      const others = this.#names.get(name) ?? [];
      this.#names.set(name, isOwned ? [...others, address] : [address, ...others]);
    }
    this.#write();
  }

  /** Removes a pod's address from a name. An older pod with this name, if there is one, gets it back. */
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
