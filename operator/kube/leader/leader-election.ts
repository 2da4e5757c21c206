import type { KubeClient } from '../client.ts';
import { type Clock, sleep } from '../clock.ts';
import { isAlreadyExists, isConflict, isNotFound } from '../errors.ts';
import { decide, type Lease, leaseResource, microTime, type ObservedLease } from './lease.ts';

export interface LeaderElectionOptions {
  /**
   * A separate client for the election, so that lease renewals do not queue behind other requests. The operator's main
   * client could not acquire the lease anyway, because it rejects writes until this replica is the leader.
   */
  client: Pick<KubeClient, 'get' | 'create' | 'mergePatch'>;
  clock: Clock;
  /** Returns a number in [0, 1) for polling jitter. */
  random: () => number;
  namespace: string;
  name: string;
  /** Must be unique to this process, even if another process has the same pod name. */
  identity: string;
  metadata?: Pick<Lease['metadata'], 'labels' | 'annotations'>;
  /** Called after each poll that determined the leader. */
  onPoll?: () => void;
  /** Called if the lease could not be read or written. The election retries automatically. */
  onError: (error: unknown) => void;
}

/** A lease expires if it is not renewed for this long. This constant and the next two match client-go's defaults. */
const durationSeconds = 15;
/** A leader that fails to renew for this long steps down, well before the lease expires. */
const renewDeadlineMs = 10_000;
/**
 * The time from the start of one try to the start of the next. A pause after each try would lose the lease beside a
 * slow admission webhook, because two writes of 4 s and a pause of 2 s use up the renew deadline.
 */
const renewIntervalMs = 2000;
/** How often a standby replica reads the lease. After a graceful shutdown, failover takes at most about this long. */
const pollIntervalMs = 500;

export class LeaderElection {
  readonly #options: LeaderElectionOptions;
  readonly #stop = new AbortController();
  readonly #lost = Promise.withResolvers<void>();
  #seen: ObservedLease | undefined;
  #leadsUntilMs = Number.NEGATIVE_INFINITY;
  #renewing: Promise<void> | undefined;
  /** Set permanently when this replica steps down, so that a late response cannot make it the leader again. */
  #hasSteppedDown = false;

  constructor(options: LeaderElectionOptions) {
    this.#options = options;
  }

  /** Time until leadership expires without a renewal. 0 if this replica is not the leader. */
  leadsForMs(): number {
    return Math.max(0, this.#leadsUntilMs - this.#options.clock.monotonicMs());
  }

  /** Identity of the last observed leader. Empty if there is none. */
  get leader(): string {
    return this.#seen?.lease.spec?.holderIdentity ?? '';
  }

  /** Resolves when this replica loses the lease. Does not resolve if the replica gives it up with {@link release}. */
  get lost(): Promise<void> {
    return this.#lost.promise;
  }

  /**
   * Resolves with true once this replica is the leader, and keeps renewing the lease. Resolves with false if `signal`
   * aborts or after {@link release}.
   */
  async acquire(signal: AbortSignal): Promise<boolean> {
    const { clock, random } = this.#options;
    while (!signal.aborted && !this.#hasSteppedDown) {
      const tryStartMs = clock.monotonicMs();
      if ((await this.#tryAcquireOrRenew()) === 'leader' && !this.#hasSteppedDown) {
        this.#renewing = this.#renew(tryStartMs);
        return true;
      }
      await sleep(clock, pollIntervalMs * (0.75 + random() / 2), signal);
    }
    return false;
  }

  /** Steps down and releases the lease, so that another replica can take over immediately. */
  async release(): Promise<void> {
    this.#stop.abort();
    await this.#renewing;
    const { client, clock, namespace, name } = this.#options;
    const led = this.leadsForMs() > 0;
    this.#stepDown();
    if (!led || this.#seen === undefined) return;
    const { resourceVersion } = this.#seen.lease.metadata;
    const spec = { holderIdentity: '', leaseDurationSeconds: 1, renewTime: microTime(clock.nowMs()) };
    await client
      .mergePatch(leaseResource, namespace, name, { metadata: { resourceVersion }, spec })
      .catch((error: unknown) => this.#options.onError(error));
  }

  /** @param acquireStartMs the time on the monotonic clock at which the try that acquired the lease began */
  async #renew(acquireStartMs: number): Promise<void> {
    const { clock } = this.#options;
    let tryStartMs = acquireStartMs;
    while (this.leadsForMs() > 0) {
      const pauseMs = Math.max(0, tryStartMs + renewIntervalMs - clock.monotonicMs());
      await sleep(clock, Math.min(pauseMs, this.leadsForMs()), this.#stop.signal);
      if (this.#stop.signal.aborted) return;
      tryStartMs = clock.monotonicMs();
      const tooLate = new AbortController();
      const deadline = sleep(clock, this.leadsForMs(), tooLate.signal).then(() => 'timedOut' as const);
      const outcome = await Promise.race([this.#tryAcquireOrRenew(), deadline]);
      tooLate.abort();
      if (outcome === 'standby' || outcome === 'timedOut') break;
    }
    this.#stepDown();
    if (!this.#stop.signal.aborted) this.#lost.resolve();
  }

  #stepDown(): void {
    this.#hasSteppedDown = true;
    this.#leadsUntilMs = Number.NEGATIVE_INFINITY;
  }

  async #tryAcquireOrRenew(): Promise<'leader' | 'standby' | 'failed'> {
    const { client, clock, namespace, name, identity, metadata, onPoll, onError } = this.#options;
    try {
      const lease = await client.get<Lease>(leaseResource, namespace, name).catch((error: unknown) => {
        if (isNotFound(error)) return undefined;
        throw error;
      });
      const startedMs = clock.monotonicMs();
      const candidate = { identity, durationSeconds, nowMs: clock.nowMs(), monotonicMs: startedMs };
      const { seen, spec } = decide(lease, this.#seen, candidate);
      this.#seen = seen;
      if (spec === undefined) {
        onPoll?.();
        return 'standby';
      }
      const written =
        lease === undefined
          ? await client.create<Lease>(leaseResource, { ...kind, metadata: { ...metadata, namespace, name }, spec })
          : await client.mergePatch<Lease>(leaseResource, namespace, name, {
              metadata: { ...metadata, resourceVersion: lease.metadata.resourceVersion },
              spec,
            });
      this.#seen = { lease: written, monotonicMs: startedMs };
      if (!this.#hasSteppedDown) this.#leadsUntilMs = startedMs + renewDeadlineMs;
      onPoll?.();
      return 'leader';
    } catch (error) {
      // A conflict means that another replica won the race. The next poll finds the leader.
      if (!isConflict(error) && !isAlreadyExists(error)) onError(error);
      return 'failed';
    }
  }
}

const kind = { apiVersion: 'coordination.k8s.io/v1', kind: 'Lease' };
