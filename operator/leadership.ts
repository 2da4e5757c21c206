import type { LeaseFlags } from './flags.ts';
import type { KubeClient } from './kube/client.ts';
import { type Clock, sleep } from './kube/clock.ts';
import { LeaderElection } from './kube/leader/leader-election.ts';
import { leaseMetadata, OtherReleases } from './other-releases.ts';
import { describeApiError, preflightProblems } from './preflight.ts';
import type { Log, Problems } from './problems.ts';

export interface LeadershipOptions {
  /** A client whose writes do not require leadership. */
  client: KubeClient;
  /** Namespace to watch. Undefined means all namespaces. */
  namespace: string | undefined;
  /**
   * The Lease of this Helm release. If undefined, leader election and the preflight checks of CRDs and permissions are
   * skipped. No other operator may run in that case.
   */
  lease: LeaseFlags | undefined;
  clock: Clock;
  random: () => number;
  log: Log;
  problems: Problems;
}

const preflightRetryMs = 3000;
/** How often a cluster-wide leader checks which namespaces are managed by other operators. */
const releasePollMs = 5000;

/** Allows this process to reconcile jobs once its preflight checks pass and no other operator manages the jobs. */
export class Leadership {
  readonly #options: LeadershipOptions;
  #election: LeaderElection | undefined;
  readonly #otherReleases: OtherReleases | undefined;
  #state: 'preflight' | 'standby' | 'leader' = 'preflight';
  #knownLeader = '';
  #foreign = '';
  #cancel = () => {};

  constructor(options: LeadershipOptions) {
    this.#options = options;
    const { lease, namespace, client, clock } = options;
    if (lease === undefined) return;
    this.#otherReleases = new OtherReleases({ client, clock, namespace, ownLease: `${lease.namespace}/${lease.name}` });
  }

  /** In `preflight`, the startup checks have not passed yet. In `standby`, this process is ready to become leader. */
  get state(): 'preflight' | 'standby' | 'leader' {
    return this.#state;
  }

  /**
   * Whether this process may send a write to the API server now. This method reads the clock, so its result is right
   * even if the process was paused and {@link lost} has not resolved yet.
   */
  mayWrite(): boolean {
    return this.#election === undefined || this.#election.leadsForMs() > 0;
  }

  /** True for a namespace that another operator manages. */
  isForeign(namespace: string): boolean {
    return this.#otherReleases?.manages(namespace) ?? false;
  }

  /** Resolves with true once this process may reconcile jobs, or with false if `signal` aborts first. */
  async acquire(signal: AbortSignal): Promise<boolean> {
    const { clock, random, lease, log } = this.#options;
    if (lease === undefined) {
      this.#state = 'leader';
      return true;
    }
    while (!signal.aborted) {
      if (await this.#isBlocked()) {
        await sleep(clock, preflightRetryMs * (0.5 + random()), signal);
        continue;
      }
      this.#state = 'standby';
      this.#election = this.#candidate(lease);
      if (!(await this.#election.acquire(signal))) break;
      // Check for conflicts again, because another Helm release of the operator may have started at the same time. Both
      // releases check after they acquire their own Lease, so at least one release sees the other's Lease.
      if (!(await this.#isBlocked())) {
        log.info({ lease }, 'acquired leadership');
        this.#watchOtherReleases();
        this.#state = 'leader';
        return true;
      }
      this.#state = 'preflight';
      await this.#election.release();
    }
    return false;
  }

  /** Resolves when this process has lost the lease and should exit. Never resolves without leader election. */
  async lost(): Promise<void> {
    await (this.#election?.lost ?? new Promise(() => {}));
  }

  /** Releases the lease so that another replica can take over immediately. Call it after the last write. */
  async release(): Promise<void> {
    this.#cancel();
    await this.#election?.release();
  }

  #candidate(lease: LeaseFlags): LeaderElection {
    const { namespace, problems, client, clock, random } = this.#options;
    return new LeaderElection({
      ...lease,
      client,
      clock,
      random,
      metadata: leaseMetadata(namespace),
      onPoll: () => this.#onLeasePolled(),
      onError: (error) => problems.set('lease', describeApiError(error)),
    });
  }

  /** True if this process may not reconcile jobs. The reason is recorded in {@link Problems}. */
  async #isBlocked(): Promise<boolean> {
    const blockers = await this.#blockers();
    this.#options.problems.set('cluster', blockers.length === 0 ? undefined : blockers.join('; '));
    return blockers.length > 0;
  }

  async #blockers(): Promise<string[]> {
    const { client, namespace, lease } = this.#options;
    const problems = await preflightProblems({ client, namespace, leaseNamespace: lease?.namespace });
    if (problems.length > 0 || this.#otherReleases === undefined) return problems;
    try {
      await this.#otherReleases.refresh();
    } catch (error) {
      return [describeApiError(error)];
    }
    const { conflictingLease } = this.#otherReleases;
    if (conflictingLease === undefined) return [];
    const jobs = namespace === undefined ? 'the jobs of this cluster' : `the jobs of namespace ${namespace}`;
    return [
      `another release already runs ${jobs} (lease ${conflictingLease}); this one waits until you uninstall one of the two`,
    ];
  }

  #onLeasePolled(): void {
    const { log, problems, lease } = this.#options;
    problems.set('lease', undefined);
    const leader = this.#election?.leader ?? '';
    if (leader === this.#knownLeader) return;
    this.#knownLeader = leader;
    if (leader !== lease?.identity) log.info({ leader }, 'another replica is the leader; standing by');
  }

  #watchOtherReleases(): void {
    const { clock, log, namespace } = this.#options;
    const otherReleases = this.#otherReleases;
    if (otherReleases === undefined || namespace !== undefined) return;
    const refresh = async () => {
      await otherReleases
        .refresh()
        .catch((error: unknown) => log.debug({ err: error }, 'the leases could not be read'));
      const foreign = otherReleases.namespaces.sort().join(', ');
      if (foreign !== this.#foreign) {
        log.info({ namespaces: foreign }, 'skipping namespaces managed by other operators');
      }
      this.#foreign = foreign;
      this.#cancel = clock.after(releasePollMs, () => void refresh());
    };
    void refresh();
  }
}
