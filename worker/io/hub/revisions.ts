import { askRank0, type Rank0Questions } from './rank0.ts';

/*
 * Pins each Hub revision to one commit per job, because a branch may move while the job runs. Each thread resolves the
 * revision and proposes its commit to rank 0, which keeps the first proposal.
 */

export type PinRevision = Rank0Questions['pinRevision'];

export const isCommit = (revision: string) => /^[0-9a-f]{40}$/.test(revision);

/**
 * Opens the commit that the job has pinned a revision to, even if the revision has since moved or was deleted.
 * @param repository `owner/name`, or `datasets/owner/name`
 * @param open gets as `movedTo` the revision's current commit, if that differs from the pinned commit
 */
export async function openPinned<T>(
  repository: string,
  revision: string,
  pin: PinRevision,
  open: (revision: string, movedTo?: string) => Promise<T>,
  commitOf: (opened: T) => string | undefined,
): Promise<T> {
  const opening = open(revision);
  if (isCommit(revision)) return await opening;
  const current = await opening.then(commitOf, () => undefined);
  const pinned = await pin(`${repository}@${revision}`, current);
  return await (pinned === undefined || pinned === current ? opening : open(pinned, current));
}

/** Asks rank 0 for the job's commit. Outside a job, as in `hayate validate`, returns the proposed commit. */
export const pinRevision: PinRevision = async (revision, proposed) =>
  (await askRank0('pinRevision', revision, proposed)) ?? proposed;
