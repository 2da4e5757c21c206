import { cleanUp } from '../checkpoint/clean-up.ts';
import { digestWeights } from '../checkpoint/digest.ts';
import { shardingOf } from '../communication/schedule/sharding.ts';
import type { ComputeLink, Finished } from './compute-link.ts';
import type { Context } from './context.ts';
import type { FirstFailure } from './first-failure.ts';
import { jobStorage } from './job-storage.ts';
import type { SnapshotHolder } from './recovery/snapshot-holder.ts';
import type { RendezvousResult } from './rendezvous.ts';
import { checkpointDirectory } from './restore.ts';
import { Saver } from './saver.ts';
import type { Telemetry } from './telemetry/telemetry.ts';

export interface TrainResult {
  finished: Finished;
  weightsDigest: string;
}

/** Creates the checkpoint writer. Returns undefined on ranks other than 0. */
export function openSaver(context: Context, failure: FirstFailure, telemetry: Telemetry): Saver | undefined {
  const { config, log } = context;
  if (config.rank !== 0) return undefined;
  return new Saver({
    directory: checkpointDirectory(context),
    jobUid: config.job.uid,
    attempt: config.job.attempt,
    keep: config.checkpoint.keep,
    storage: jobStorage(context),
    onSaved: (step, file) => {
      log.info(`wrote ${file}`);
      telemetry.saved(step);
    },
    watch: (step, write) => telemetry.watchCheckpoint(step, write),
    onFailure: failure.fail,
  });
}

/** Removes expired checkpoints of deleted jobs from this job's checkpoint directory. Failures are only logged. */
export async function cleanUpDeletedJobs(context: Context): Promise<void> {
  const { config, log } = context;
  const { namespaceJobs, job, checkpoint } = config;
  if (namespaceJobs === undefined) return;
  const current = { ...namespaceJobs, ...job, resumeFrom: checkpoint.resumeFrom };
  try {
    for (const { namespace, name, uid } of await cleanUp(checkpointDirectory(context), current, jobStorage(context))) {
      log.info(
        `deleted the checkpoints of job ${namespace}/${name} (${uid}): checkpoint.ttlSecondsAfterDeleted has expired`,
      );
    }
  } catch (error) {
    log.warn(`could not delete checkpoints of deleted jobs: ${String(error)}`);
  }
}

/** Trains to completion or to the agreed stop step. Does nothing if an earlier attempt has finished. */
export async function train(
  compute: ComputeLink,
  agreed: RendezvousResult,
  snapshots: SnapshotHolder | undefined,
): Promise<TrainResult> {
  if (agreed.outcome !== undefined) {
    const { loss, weightsDigest, memory } = agreed.outcome.final;
    const { state } = agreed;
    const finished = { kind: 'finished', state, loss, stopped: false, ...memory } as const;
    return { finished, weightsDigest };
  }
  if (agreed.isFinished) {
    const { state } = agreed;
    const finished = { kind: 'finished', state, loss: undefined, stopped: false, measuredPeakBytes: 0 } as const;
    return { finished, weightsDigest: await digestWeights(state) };
  }
  // With a sharded optimizer, which the planner may choose, no rank has the whole state. Recovery uses the checkpoint.
  if (snapshots !== undefined && !shardingOf(agreed.built.buckets))
    compute.keepSnapshots(snapshots.bufferFor(agreed.state));
  const finished = await compute.train(agreed.state, agreed.allReduce);
  return { finished, weightsDigest: await digestWeights(finished.state) };
}
