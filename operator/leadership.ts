import type { LeaseFlags } from './flags.ts';
import type { KubeClient } from './kube/client.ts';
import { type Clock, sleep } from './kube/clock.ts';
import { LeaderElection } from './kube/leader/leader-election.ts';
import { explain, missing } from './preflight.ts';
import type { Log, Problems } from './problems.ts';
import { leaseMetadata, Rivals } from './rivals.ts';

export interface LeadershipOptions {
  /** A client that may write at any time. */
  client: KubeClient;
  /** Undefined = all namespaces. */
  namespace: string | undefined;
  /** Lease of this release. Undefined = no election and no checks: the operator starts at once, and must be the only one. */
  lease: LeaseFlags | undefined;
  clock: Clock;
  random: () => number;
  log: Log;
  problems: Problems;
}

/** How often to check again while the cluster lacks something that the operator needs. */
const askAgainMs = 3000;
/** How often the leader looks for operators of single namespaces. */
const rivalsEveryMs = 5000;

/** Decides when this process may run jobs: when the cluster has all that the operator needs, and no other operator runs the same jobs. */
export class Leadership {
  readonly #options: LeadershipOptions;
  #election: LeaderElection | undefined;
  readonly #rivals: Rivals | undefined;
  #state: 'checks' | 'waits' | 'leads' = 'checks';
  #knownLeader = '';
  #foreign = '';
  #cancel = () => {};

  constructor(options: LeadershipOptions) {
    this.#options = options;
    const { lease, namespace, client, clock } = options;
    if (lease === undefined) return;
    this.#rivals = new Rivals({ client, clock, namespace, ownLease: `${lease.namespace}/${lease.name}` });
  }

  /** `checks`: the cluster lacks something, or has not been checked yet. `waits`: another replica leads, and this one can take over. */
  get state(): 'checks' | 'waits' | 'leads' {
    return this.#state;
  }

  /** Milliseconds for which this process may write. */
  mayWriteForMs(): number {
    return this.#election?.leadsForMs() ?? Number.POSITIVE_INFINITY;
  }

  /** True for a namespace that has an operator of its own. */
  isForeign(namespace: string): boolean {
    return this.#rivals?.runs(namespace) ?? false;
  }

  /** Resolves with true when this process may run jobs, with false when `signal` is aborted before. */
  async begin(signal: AbortSignal): Promise<boolean> {
    const { clock, random, lease, log } = this.#options;
    if (lease === undefined) {
      this.#state = 'leads';
      return true;
    }
    while (!signal.aborted) {
      if (await this.#isHindered()) {
        await sleep(clock, askAgainMs * (0.5 + random()), signal);
        continue;
      }
      this.#state = 'waits';
      this.#election = this.#candidate(lease);
      if (!(await this.#election.acquire(signal))) break;
      // Another release may have started at the same moment. Now that both have a lease, at least one of them sees the other's.
      if (!(await this.#isHindered())) {
        log.info({ lease }, 'this replica leads');
        this.#watchRivals();
        this.#state = 'leads';
        return true;
      }
      this.#state = 'checks';
      await this.#election.release();
    }
    return false;
  }

  /** Resolves when this process has lost the lease and should exit; without a lease, never. */
  async lost(): Promise<void> {
    await (this.#election?.lost ?? new Promise(() => {}));
  }

  /** Gives the lease back, so that another replica can lead at once. Call it after the last write. */
  async end(): Promise<void> {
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
      onLook: () => this.#hear(),
      onError: (error) => problems.set('lease', explain(error)),
    });
  }

  /** True if something keeps this process from running jobs; it is then among the {@link Problems}. */
  async #isHindered(): Promise<boolean> {
    const obstacles = await this.#obstacles();
    this.#options.problems.set('cluster', obstacles.length === 0 ? undefined : obstacles.join('; '));
    return obstacles.length > 0;
  }

  async #obstacles(): Promise<string[]> {
    const { client, namespace, lease } = this.#options;
    const lacks = await missing({ client, namespace, leaseNamespace: lease?.namespace });
    if (lacks.length > 0 || this.#rivals === undefined) return lacks;
    try {
      await this.#rivals.look();
    } catch (error) {
      return [explain(error)];
    }
    const { twin } = this.#rivals;
    if (twin === undefined) return [];
    const jobs = namespace === undefined ? 'the jobs of this cluster' : `the jobs of namespace ${namespace}`;
    return [`another release already runs ${jobs} (lease ${twin}); this one waits until you uninstall one of the two`];
  }

  #hear(): void {
    const { log, problems, lease } = this.#options;
    problems.set('lease', undefined);
    const leader = this.#election?.leader ?? '';
    if (leader === this.#knownLeader) return;
    this.#knownLeader = leader;
    if (leader !== lease?.identity) log.info({ leader }, 'another replica leads, and this one waits');
  }

  #watchRivals(): void {
    const { clock, log, namespace } = this.#options;
    const rivals = this.#rivals;
    if (rivals === undefined || namespace !== undefined) return;
    const look = async () => {
      await rivals.look().catch((error: unknown) => log.debug({ err: error }, 'the leases could not be read'));
      const foreign = rivals.namespaces.sort().join(', ');
      if (foreign !== this.#foreign) {
        log.info({ namespaces: foreign }, 'jobs in these namespaces are left to the operators that run there');
      }
      this.#foreign = foreign;
      this.#cancel = clock.after(rivalsEveryMs, () => void look());
    };
    void look();
  }
}
