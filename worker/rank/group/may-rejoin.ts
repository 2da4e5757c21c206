import { permanentClasses } from '@hayate/crds/exit-codes.ts';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { Termination } from '../../errors/termination.ts';

/**
 * Whether a rank should wait for the next attempt instead of exiting. A rank waits only if the operator can fix the
 * failure by replacing a different pod.
 * @param isInvited whether a later attempt has already been announced to this rank
 * @param hasTrained whether this rank has completed a step. The operator then retries after `engineMissing` too.
 */
export function mayRejoin(
  { rejoin, rank, processesPerWorker }: Pick<WorkerConfig, 'rejoin' | 'rank' | 'processesPerWorker'>,
  { class: cause, blamedRank, rootClass = cause }: Termination,
  { isInvited, hasTrained }: { isInvited: boolean; hasTrained: boolean },
): boolean {
  if (rejoin !== true) return false;
  if (isInvited) return cause === 'peerLost' || cause === 'fenced';
  const endsJob = rootClass === 'engineMissing' ? !hasTrained : permanentClasses.has(rootClass);
  if (cause !== 'peerLost' || blamedRank === undefined || endsJob) return false;
  return Math.floor(blamedRank / processesPerWorker) !== Math.floor(rank / processesPerWorker);
}
