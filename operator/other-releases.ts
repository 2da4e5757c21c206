import type { KubeClient } from './kube/client.ts';
import type { Clock } from './kube/clock.ts';
import { type Lease, leaseResource, type ObservedLease } from './kube/leader/lease.ts';
import { keyOf } from './kube/object.ts';

/** Every operator's lease has the label `component`. Its annotation `watches` names the watched namespace. */
const component = { label: 'hayate.dev/component', value: 'operator' };
const watches = 'hayate.dev/watches';
const allNamespaces = '*';
/** A tenant can write a lease with any duration, so a lease counts for at most this long after its last renewal. */
const maxLeaseSeconds = 60;

/** Returns the labels and annotations that let other installations of the operator find this operator's lease. */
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
  ownLease: string;
}

/**
 * Discovers other releases (installations) of the operator through their leases. If two releases watch the same
 * namespaces, the second to start waits. A cluster-wide operator skips namespaces that have their own operator.
 */
export class OtherReleases {
  readonly #options: OtherReleasesOptions;
  #seen = new Map<string, ObservedLease>();
  /** Maps the namespace that each running release watches to the key of that release's lease. */
  #running = new Map<string, string>();

  constructor(options: OtherReleasesOptions) {
    this.#options = options;
  }

  async refresh(): Promise<void> {
    const { client, clock, namespace, ownLease } = this.#options;
    const labelSelector = `${component.label}=${component.value}`;
    const { items } = await client.list<Lease>(leaseResource, { namespace, labelSelector });
    const monotonicMs = clock.monotonicMs();
    const others = items.filter((lease) => keyOf(lease) !== ownLease && isPlausible(lease));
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

  /** The lease key of another release that watches the same namespaces as this operator, if any. */
  get conflictingLease(): string | undefined {
    return this.#running.get(this.#options.namespace ?? allNamespaces);
  }

  /** Whether this operator is cluster-wide and must skip `namespace`, because another release manages it. */
  manages(namespace: string): boolean {
    return this.#options.namespace === undefined && this.#running.has(namespace);
  }

  get namespaces(): string[] {
    return [...this.#running.keys()].filter((namespace) => this.manages(namespace) && namespace !== allNamespaces);
  }
}

/** A release that watches one namespace has its lease there. A tenant's lease thus cannot claim another namespace. */
function isPlausible({ metadata }: Lease): boolean {
  const watched = metadata.annotations?.[watches];
  return watched === allNamespaces || watched === metadata.namespace;
}

/** Whether a lease is held and has not expired, by the same rule as in leader election. */
function isLive({ lease, monotonicMs }: ObservedLease, nowMs: number): boolean {
  const { holderIdentity = '', leaseDurationSeconds = 0 } = lease.spec ?? {};
  return holderIdentity !== '' && nowMs - monotonicMs < Math.min(leaseDurationSeconds, maxLeaseSeconds) * 1000;
}
