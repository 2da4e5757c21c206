import { permanentClasses } from '@hayate/crds/exit-codes.ts';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { Termination } from '../../errors/termination.ts';

/**
 * Whether a rank should wait for the next attempt instead of exiting. A rank waits only if the operator can fix the
 * failure by replacing a different pod.
 * @param isInvited whether a later attempt has already been announced to this rank
 */
export function mayRejoin(
  { rejoin, rank, processesPerWorker }: Pick<WorkerConfig, 'rejoin' | 'rank' | 'processesPerWorker'>,
  { class: cause, blamedRank, rootClass = cause }: Termination,
  isInvited: boolean,
): boolean {
  if (rejoin !== true) return false;
  if (isInvited) return cause === 'peerLost' || cause === 'fenced';
  if (cause !== 'peerLost' || blamedRank === undefined || permanentClasses.has(rootClass)) return false;
  return Math.floor(blamedRank / processesPerWorker) !== Math.floor(rank / processesPerWorker);
}
