import { setImmediate } from 'node:timers/promises';
import { inspectBestModel } from '../checkpoint/best.ts';
import type { JobIdentity } from '../checkpoint/identity.ts';
import { attemptDirectory, listAttempts, listCheckpoints } from '../checkpoint/job-directory.ts';
import { byteChunks } from '../checkpoint/state-buffer.ts';
import { formatAddress } from '../communication/transport/connector.ts';
import type { SavedModel } from '../graph/saved-model.ts';
import type { PeerInfo } from '../membership/generated/control.ts';
import { RecoveryPeer } from '../membership/recovery/service.ts';
import type { Context } from './context.ts';
import { decodeMetadata, type StateMetadata } from './group/metadata.ts';
import type { Retained } from './group/retained.ts';
import type { SnapshotHolder } from './group/snapshot-holder.ts';
import { jobStorage } from './state/job-storage.ts';
import { checkpointDirectory, checkResumable, type Restored } from './state/restore.ts';
import { type FrozenWeights, Saver } from './state/saver.ts';
import { WorkerError } from './termination.ts';

/**
 * On rank 0, replaces the restored state with a newer in-memory snapshot, if any rank holds one.
 * @throws WorkerError if the snapshot cannot be fetched, or is incompatible with the job's current settings
 * @throws StorageError
 */
export async function withNewestSnapshot(
  context: Context,
  { snapshots, credentials }: Retained,
  ranks: readonly PeerInfo[],
  restored: Restored,
  identity: JobIdentity,
): Promise<Restored> {
  const { config, log } = context;
  if (config.rank !== 0 || restored.outcome !== undefined) return restored;
  const [newest] = ranks
    .flatMap(({ host = '', snapshot }, rank) =>
      snapshot === undefined ? [] : { rank, host, port: snapshot.port, metadata: decodeMetadata(snapshot.metadata) },
    )
    .sort((a, b) => b.metadata.step - a.metadata.step);
  if (newest === undefined || newest.metadata.step <= restored.state.step) return restored;
  const { history, identity: stored, warnings: _, ...counters } = newest.metadata;
  if (stored !== undefined) checkResumable(context, { ...counters, identity: stored }, identity);
  if (await isBestModelLost(context, counters)) {
    log.warn(`the best model, of step ${counters.earlyStopping?.best.step}, was lost with rank 0`);
    // If this job has a checkpoint of its own, resume from that checkpoint instead of from the newer snapshot. Training
    // then reaches the step of the lost best model again, and saves that model.
    if (restored.state.step > 0 && restored.otherJob === undefined) return restored;
  }

  const targets = restored.state.tensors.flatMap(({ data }) => byteChunks(data));
  if (newest.rank === 0) {
    for (const [at, chunk] of snapshots?.chunks.entries() ?? []) {
      targets[at]?.set(chunk);
      await setImmediate(); // Keeps the heartbeats going.
    }
  } else {
    await new RecoveryPeer(formatAddress(newest), credentials)
      .fetchSnapshot(config.job.attempt, targets)
      .catch((cause: Error) => {
        const message = `could not fetch the snapshot of rank ${newest.rank}: ${cause.message}`;
        throw new WorkerError({ class: 'peerLost', reason: 'PeerLost', message, blamedRank: newest.rank }, { cause });
      });
  }
  const resumedFrom = `the in-memory snapshot of step ${counters.step} of rank ${newest.rank}`;
  log.info(`resuming from ${resumedFrom}`);
  return {
    ...restored,
    state: { ...restored.state, decayShift: undefined, ...counters },
    history,
    resumedFrom,
    identity: stored,
  };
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
  if (attempts.length === 0 || isStored || (await isBestModelLost(context, snapshot))) return;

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
}

/**
 * Whether a snapshot refers to a best model that was never written. This can happen because a snapshot, unlike a
 * checkpoint, is taken without waiting for the best model to be written.
 */
async function isBestModelLost(context: Context, { step, earlyStopping }: StateMetadata): Promise<boolean> {
  // A best model from the snapshot's own step is not lost. Resuming validates that step again and saves the model.
  if (earlyStopping === undefined || earlyStopping.best.step === step) return false;
  // A best model from step 0 (validation.onStart) never counts as lost, because that model is not always saved.
  if (earlyStopping.best.step === 0) return false;
  const storage = jobStorage(context);
  const best = await inspectBestModel(
    { directory: checkpointDirectory(context), jobUid: context.config.job.uid },
    storage,
  );
  return (best?.step ?? -1) < earlyStopping.best.step;
}
