import type { KubeClient } from './kube/client.ts';
import type { Clock } from './kube/clock.ts';
import { type Lease, leaseResource, type ObservedLease } from './kube/leader/lease.ts';
import { keyOf } from './kube/object.ts';

/** The label that marks operator leases, and the annotation that holds a release's watched namespace. */
const component = { label: 'hayate.dev/component', value: 'operator' };
const watches = 'hayate.dev/watches';
const allNamespaces = '*';

/** Lease metadata that lets other releases discover this one. */
export function leaseMetadata(namespace: string | undefined) {
  return {
    labels: { [component.label]: component.value },
    annotations: { [watches]: namespace ?? allNamespaces },
  };
}

export interface OtherReleasesOptions {
  client: Pick<KubeClient, 'list'>;
  clock: Clock;
  /** Namespace to watch. Undefined means all namespaces. */
  namespace: string | undefined;
  /** `namespace/name` of this release's own lease. */
  ownLease: string;
}

/**
 * Discovers other operator releases through their leases. If two have the same scope, the first keeps running and the
 * second waits. A cluster-wide operator skips namespaces that have a namespaced operator.
 */
export class OtherReleases {
  readonly #options: OtherReleasesOptions;
  #seen = new Map<string, ObservedLease>();
  /** Watched namespace → lease key, for each live release. */
  #running = new Map<string, string>();

  constructor(options: OtherReleasesOptions) {
    this.#options = options;
  }

  /** Lists the other releases' leases that are visible to this operator. */
  async refresh(): Promise<void> {
    const { client, clock, namespace, ownLease } = this.#options;
    const labelSelector = `${component.label}=${component.value}`;
    const { items } = await client.list<Lease>(leaseResource, { namespace, labelSelector });
    const monotonicMs = clock.monotonicMs();
    const others = items.filter((lease) => keyOf(lease) !== ownLease);
    this.#seen = new Map(
      others.map((lease): [string, ObservedLease] => {
        const before = this.#seen.get(keyOf(lease));
        const isSame = before?.lease.metadata.resourceVersion === lease.metadata.resourceVersion;
        return [keyOf(lease), isSame && before !== undefined ? before : { lease, monotonicMs }];
      }),
    );
    const live = [...this.#seen].filter(([, observed]) => isLive(observed, monotonicMs));
    this.#running = new Map(live.map(([key, { lease }]) => [lease.metadata.annotations?.[watches] ?? '', key]));
  }

  /** Lease key of another release with the same scope, if any. */
  get conflictingLease(): string | undefined {
    return this.#running.get(this.#options.namespace ?? allNamespaces);
  }

  /** True if a namespaced release manages this namespace instead of this operator. */
  manages(namespace: string): boolean {
    return this.#options.namespace === undefined && this.#running.has(namespace);
  }

  get namespaces(): string[] {
    return [...this.#running.keys()].filter((namespace) => this.manages(namespace) && namespace !== allNamespaces);
  }
}

/** Whether a lease is held and has not expired, by the same rule as in leader election. */
function isLive({ lease, monotonicMs }: ObservedLease, nowMs: number): boolean {
  const { holderIdentity = '', leaseDurationSeconds = 0 } = lease.spec ?? {};
  return holderIdentity !== '' && nowMs - monotonicMs < leaseDurationSeconds * 1000;
}
