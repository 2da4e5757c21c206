import { EventEmitter, once } from 'node:events';
import type { Announcement } from '../generated/control.ts';

/** Tracks the job's newest attempt that this rank knows of, and the address of rank 0 in that attempt. */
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
   * Records an announcement if it names a later attempt, or if it supplies rank 0's address for the current attempt.
   *
   * An announcement with a different `groupAttempt` is ignored. That field changes when all pods are recreated, so the
   * announcement is meant for the pod that replaces this pod. It can still arrive here because of a stale DNS record.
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
