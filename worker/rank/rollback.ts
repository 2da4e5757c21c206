import { setImmediate } from 'node:timers/promises';
import { inspectBestModel } from '../checkpoint/best.ts';
import { attemptDirectory, listAttempts, listCheckpoints } from '../checkpoint/job-directory.ts';
import { readLosses, storeLosses, withAttemptClosed } from '../checkpoint/losses.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { byteChunks } from '../checkpoint/state-buffer.ts';
import { formatAddress } from '../communication/transport/connector.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import type { PeerInfo } from '../membership/generated/control.ts';
import { RecoveryPeer } from '../membership/recovery/service.ts';
import type { Context } from './context.ts';
import type { StateMetadata } from './group/metadata.ts';
import type { Retained } from './group/retained.ts';
import type { SnapshotHolder } from './group/snapshot-holder.ts';
import { jobStorage } from './state/job-storage.ts';
import { checkpointDirectory } from './state/restore.ts';
import { type FrozenWeights, Saver } from './state/saver.ts';
import { WorkerError } from './termination.ts';

/**
 * On rank 0: copies the in-memory snapshot of `holder`, which may be rank 0 itself, into `state`.
 * @throws WorkerError if the snapshot cannot be fetched
 */
export async function fetchSnapshot(
  { config }: Context,
  { snapshots, credentials }: Retained,
  { rank, host = '', snapshot }: PeerInfo & { rank: number },
  state: TrainingState,
): Promise<void> {
  const targets = state.tensors.flatMap(({ data }) => byteChunks(data));
  if (rank === 0) {
    for (const [at, chunk] of snapshots!.chunks.entries()) {
      targets[at]?.set(chunk);
      await setImmediate(); // Keeps the heartbeats going.
    }
    return;
  }
  const holder = new RecoveryPeer(formatAddress({ host, port: snapshot!.port }), credentials);
  await holder.fetchSnapshot(config.job.attempt, targets).catch((cause: Error) => {
    const message = `could not fetch the snapshot of rank ${rank}: ${cause.message}`;
    throw new WorkerError({ class: 'peerLost', reason: 'PeerLost', message, blamedRank: rank }, { cause });
  });
}

/**
 * Saves a surviving rank's in-memory snapshot as a checkpoint before the rank exits, unless an equally recent
 * checkpoint exists. To shrink, an elastic job deletes its surviving pods, which hold the snapshots. Without this
 * save, the job would lose all steps since the last checkpoint.
 * @throws StorageError if the write fails, or a later attempt has already started
 */
export async function saveSnapshot(
  context: Context,
  snapshots: SnapshotHolder,
  { model, frozen }: { model: SavedModel | undefined; frozen: FrozenWeights },
): Promise<void> {
  const { config, log } = context;
  const snapshot = await snapshots.read();
  if (snapshot === undefined) return;
  const storage = jobStorage(context);
  const location = { directory: checkpointDirectory(context), jobUid: config.job.uid };
  // If this rank sees no attempt directories, it does not share rank 0's volume, so saving there would be useless.
  const attempts = await listAttempts(location, storage);
  const isStored = (await listCheckpoints(location, storage)).some(({ step }) => step >= snapshot.step);
  const best = await inspectBestModel(location, storage);
  if (attempts.length === 0 || isStored || isBestModelLost(snapshot, best?.step)) return;

  const { attempt } = config.job;
  await storage.createDirectory(attemptDirectory({ ...location, attempt }));
  const failed = Promise.withResolvers<never>();
  const saver = new Saver({
    ...location,
    attempt,
    keep: config.checkpoint.keep,
    storage,
    watch: (_, write) => write,
    onSaved: (_, file) => log.info(`wrote the in-memory snapshot to ${file}`),
    onFailure: failed.reject,
  });
  const { history, identity, warnings: _, ...state } = snapshot;
  saver.setModel(model, frozen);
  if (identity !== undefined) saver.setIdentity(identity);
  saver.save({ ...state, frozen: frozen.tensors }, history);
  await Promise.race([failed.promise, saver.flush()]);
  // The job resumes from this snapshot, so more frequent checkpoints would not have saved it any work.
  await storeLosses(location, withAttemptClosed(await readLosses(location, storage)), storage);
}

/**
 * Whether a snapshot refers to a best model that was never written. This can happen because a snapshot, unlike a
 * checkpoint, is taken without waiting for the best model to be written.
 * @param storedStep the step of the best model in the job's storage
 */
export function isBestModelLost({ step, earlyStopping }: StateMetadata, storedStep: number | undefined): boolean {
  // A best model from the snapshot's own step is not lost. Resuming validates that step again and saves the model.
  if (earlyStopping === undefined || earlyStopping.best.step === step) return false;
  // A best model from step 0 (validation.onStart) never counts as lost, because that model is not always saved.
  if (earlyStopping.best.step === 0) return false;
  return (storedStep ?? -1) < earlyStopping.best.step;
}
