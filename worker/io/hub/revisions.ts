import { askRank0, type Rank0Questions } from './rank0.ts';

/*
 * A branch on the Hub may move while a job runs. So each thread proposes the commit that it finds to rank 0, where the
 * job's first proposal wins.
 */

export type PinRevision = Rank0Questions['pinRevision'];

export const isCommit = (revision: string) => /^[0-9a-f]{40}$/.test(revision);

/**
 * Opens the commit that the job has resolved a revision to, even if the revision has since moved or was deleted.
 * @param repository `owner/name`, or `datasets/owner/name`
 * @param open its second argument is the commit that the revision has moved to, if any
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

/** Outside a job, as in `hayate validate`, the proposal always wins. */
export const pinRevision: PinRevision = async (revision, proposed) =>
  (await askRank0('pinRevision', revision, proposed)) ?? proposed;
