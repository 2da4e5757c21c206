import type { Warning } from '@hayate/crds/warnings.ts';
import { formatBytes } from '../format.ts';
import { codeOf, isUnsupported, StorageError } from '../io/storage/storage-error.ts';

/** Errors that persist until the volume, its permissions or the manifest change. */
const permanentCodes: ReadonlySet<string | undefined> = new Set([
  'EACCES',
  'EEXIST',
  'ENOENT',
  'ENOTDIR',
  'EPERM',
  'EROFS',
  'NoSuchBucket',
]);

/**
 * Classifies a write failure at the start of an attempt. If the volume is full, the job restarts. An error in
 * `permanentCodes`, or a volume that cannot rename files, fails the job unless the job has written to this location
 * before. Other errors are retried.
 */
export function startError(error: StorageError, hasWritten: boolean): StorageError {
  if (error.code === 'full') return new StorageError('noSpace', error.message, error.cause);
  const needsChange = permanentCodes.has(codeOf(error.cause)) || isUnsupported('rename', error.cause);
  const isPermanent = !hasWritten && needsChange;
  return new StorageError(isPermanent ? 'unusable' : error.code, error.message, error.cause);
}

/** What a job will write to its checkpoint directory, and what it has already written there. */
export interface StorageNeeds {
  /** The weights and the optimizer state of one checkpoint. */
  checkpointBytes: number;
  /** The frozen weights that are not stored yet. All checkpoints share one copy of them. */
  frozenBytes: number;
  /** 0 if the job keeps no best model. */
  bestBytes: number;
  /** One exported model. A job that keeps a best model exports that model too. */
  exportBytes: number;
  keep: number;
  /** The result of {@link expectedCheckpoints}. */
  periodicCheckpoints: number;
  /** The regular checkpoints that are stored. */
  storedCheckpoints: number;
  hasStoredExtra?: boolean;
  hasStoredBest: boolean;
}

/**
 * Counts the checkpoints that a job of `steps` steps writes if it is never stopped, including the final checkpoint.
 * @param stepSeconds the predicted duration of a step
 */
export function expectedCheckpoints(
  steps: number,
  stepSeconds: number,
  { everySteps, everySeconds }: { everySteps: number; everySeconds: number },
): number {
  const stepsPerCheckpoint = Math.min(everySteps, Math.ceil(everySeconds / stepSeconds));
  return Math.ceil(steps / stepsPerCheckpoint);
}

/** Stops add an unknown number of checkpoints, so a job is assumed to write at least this many. */
const minCheckpoints = 3;

/** Returns the most space that the job will need beyond what it has stored, and the terms of that sum. */
function spaceNeeded(needs: StorageNeeds) {
  const { checkpointBytes, frozenBytes, bestBytes, exportBytes, keep } = needs;
  const written = Math.max(needs.periodicCheckpoints, minCheckpoints);
  const kept = Math.min(keep, written);
  // A new checkpoint is written before the oldest one is deleted. The export comes last, when no checkpoint is written.
  const replacementBytes = written > keep ? checkpointBytes : 0;
  const allExportBytes = (bestBytes > 0 ? 2 : 1) * exportBytes;
  const peakBytes = frozenBytes + kept * checkpointBytes + bestBytes + Math.max(replacementBytes, allExportBytes);
  const storedBytes = Math.min(needs.storedCheckpoints, kept) * checkpointBytes + (needs.hasStoredBest ? bestBytes : 0);
  return { neededBytes: peakBytes - storedBytes, kept, replacementBytes, allExportBytes, storedBytes };
}

/** Whether an extra checkpoint fits, and leaves room for the next regular one and for all else that the job writes. */
export function hasRoomForExtra(freeBytes: number, needs: StorageNeeds): boolean {
  const { checkpointBytes, frozenBytes, hasStoredExtra } = needs;
  const addedBytes = hasStoredExtra ? 0 : checkpointBytes;
  return freeBytes - addedBytes >= Math.max(spaceNeeded(needs).neededBytes, frozenBytes + checkpointBytes);
}

/**
 * Checks the free space of `directory` before training. Returns a warning if the job will run out of space later.
 * @throws StorageError if there is no room for the next checkpoint
 */
export function checkFreeSpace(directory: string, freeBytes: number, needs: StorageNeeds): Warning | undefined {
  const { checkpointBytes, frozenBytes, bestBytes, keep } = needs;
  const free = `${formatBytes(freeBytes)} are free`;
  if (freeBytes < checkpointBytes + frozenBytes) {
    const details = `${free} and a checkpoint takes ${formatBytes(checkpointBytes + frozenBytes)}`;
    const advice = 'free space there, enlarge the volume, or change checkpoint.directory';
    throw new StorageError('noSpace', `not enough space for checkpoints in ${directory}: ${details}; ${advice}`);
  }

  const { neededBytes, kept, replacementBytes, allExportBytes, storedBytes } = spaceNeeded(needs);
  if (freeBytes >= neededBytes) return undefined;

  const parts = [
    `${kept} × ${formatBytes(checkpointBytes)} for the checkpoints that it keeps`,
    frozenBytes > 0 && `${formatBytes(frozenBytes)} for the frozen weights`,
    bestBytes > 0 && `${formatBytes(bestBytes)} for the best model`,
    replacementBytes > allExportBytes
      ? `${formatBytes(replacementBytes)} for a new checkpoint before the oldest is deleted`
      : `${formatBytes(allExportBytes)} for the export`,
    storedBytes > 0 && `less ${formatBytes(storedBytes)} that it has already stored`,
  ];
  const needed = `it needs about ${formatBytes(neededBytes)} (${parts.filter(Boolean).join(', ')})`;
  const advice = `free space there${keep > 1 ? ', lower checkpoint.keep,' : ''} or enlarge the volume`;
  return { reason: 'LowDiskSpace', message: `the job will fill ${directory}: ${free}, but ${needed}; ${advice}` };
}
