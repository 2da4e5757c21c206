import { EventEmitter, once } from 'node:events';
import type { Announcement } from '../generated/control.ts';

/** The newest attempt that a rank knows of, and the address of its rank 0. */
export class Announcements extends EventEmitter<{ change: [Announcement] }> {
  #latest: Announcement;

  constructor(own: Announcement) {
    super();
    this.#latest = own;
  }

  get latest(): Announcement {
    return this.#latest;
  }

  /**
   * Accepts a later attempt, or rank 0's address for the current attempt. Announcements for another group are ignored:
   * after all pods were recreated, a stale DNS record can still route one to an old pod.
   */
  accept(announced: Announcement): void {
    const { jobUid, groupAttempt, attempt, rank0 } = this.#latest;
    if (announced.jobUid !== jobUid || announced.groupAttempt !== groupAttempt || announced.attempt < attempt) return;
    if (announced.attempt === attempt && (rank0 !== undefined || announced.rank0 === undefined)) return;
    this.#latest = announced;
    this.emit('change', announced);
  }

  /** Resolves once the latest announcement matches. Rejects if `signal` aborts first. */
  async waitFor(matches: (latest: Announcement) => boolean, signal: AbortSignal): Promise<Announcement> {
    while (!matches(this.#latest)) await once(this, 'change', { signal });
    return this.#latest;
  }
}
