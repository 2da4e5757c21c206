import { askRank0, type Rank0Questions } from '../rank0.ts';

/*
 * Pins each Hugging Face Hub revision, such as `main`, to one commit for the whole job. Without pinning, ranks could
 * load different files if a branch moves while the job runs. Each thread resolves the revision to a commit and proposes
 * that commit to rank 0. Rank 0 keeps the first proposal, and all threads then use that commit.
 */

export type PinRevision = Rank0Questions['pinRevision'];

export const isCommit = (revision: string) => /^[0-9a-f]{40}$/.test(revision);

/**
 * Opens `revision` at the commit that the job has pinned, even if the revision has since moved or been deleted.
 * @param repository `owner/name`, or `datasets/owner/name`
 * @param open opens a revision. If the revision has moved since it was pinned, `movedTo` is its current commit.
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

/** Asks rank 0 which commit `revision` is pinned to. Outside a job, as in `hayate validate`, returns `proposed`. */
export const pinRevision: PinRevision = async (revision, proposed) =>
  (await askRank0('pinRevision', revision, proposed)) ?? proposed;
