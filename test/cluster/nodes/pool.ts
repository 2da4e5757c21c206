import type { Pod } from '@hayate/operator/kube/core.ts';
import { run } from '../kubernetes.ts';

export type Cut = 'all' | 'api' | 'pods';

const bridgePlugin = '/mnt/bin/cni/bridge';

/** Runs test/cluster/node/nodes. */
const nodes = async (...args: string[]): Promise<void> => void (await run('nodes', args));

/** Real nodes with the label `pool`, so that the faults of one test reach no other. */
export class Pool implements AsyncDisposable {
  readonly name: string;
  readonly nodes: string[] = [];
  /** The nodes that have ever been powered off, broken or cut off. */
  readonly disturbed = new Set<string>();

  constructor(name: string) {
    this.name = name;
  }

  /** Resolves with the names of the new nodes once they are ready. A blank node must pull the worker's image. */
  async add(count: number, disk: 'withImage' | 'blank' = 'withImage'): Promise<string[]> {
    const names = Array.from({ length: count }, (_, index) => `${this.name}-n${this.nodes.length + index}`);
    this.nodes.push(...names);
    const booting = names.map((name) => nodes(disk === 'blank' ? 'add-blank' : 'add', name, this.name));
    // No node may still be booting when the pool is removed.
    await Promise.allSettled(booting);
    await Promise.all(booting);
    return names;
  }

  powerOff = (node: string) => this.#disturb('off', node);
  powerOn = (node: string) => nodes('on', node);
  cut = (node: string, cut: Cut) => this.#disturb('cut', node, cut);
  heal = (node: string) => nodes('heal', node);
  crashRuntime = (node: string) => this.#disturb('crash', node);
  /** Makes the network plugin fail for new pods. The node stays Ready. */
  breakNetworkPlugin = (node: string) => this.#disturb('exec', node, 'mount', '--bind', '/bin/false', bridgePlugin);
  exec = (node: string, ...command: string[]) => nodes('exec', node, ...command);
  shell = (node: string, script: string) => this.exec(node, 'sh', '-ec', script);

  /** Reboots a node with only 48 MB for its kubelet. */
  async shrinkDisk(node: string): Promise<void> {
    await this.exec(node, 'touch', '/var/small-disk');
    await this.#disturb('reboot', node);
  }

  /** Cuts nodes off from the service on a port, until the result is disposed. On all nodes, that is an outage. */
  async block(port: number, names = this.nodes): Promise<AsyncDisposable> {
    const filter = async (command: string) =>
      void (await Promise.all(names.map((name) => nodes(command, name, String(port)))));
    if (names !== this.nodes) for (const name of names) this.disturbed.add(name);
    await filter('block');
    return { [Symbol.asyncDispose]: () => filter('unblock') };
  }

  /** Signals a pod's first container behind the back of its kubelet, like the OOM killer or a shutdown. */
  signal({ spec, status }: Pod, signal: 'SIGKILL' | 'SIGTERM'): Promise<void> {
    const { containerID = '' } = (status?.containerStatuses?.[0] ?? {}) as { containerID?: string };
    const id = containerID.replace('containerd://', '');
    return this.exec(spec.nodeName!, 'ctr', '--namespace=k8s.io', 'tasks', 'kill', `--signal=${signal}`, id);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.nodes.map((node) => nodes('remove', node)));
  }

  #disturb(command: string, node: string, ...args: string[]): Promise<void> {
    this.disturbed.add(node);
    return nodes(command, node, ...args);
  }
}
