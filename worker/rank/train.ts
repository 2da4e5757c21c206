import { cleanUp } from '../checkpoint/clean-up.ts';
import { digestState } from '../checkpoint/digest.ts';
import { disk } from '../checkpoint/directory.ts';
import type { ComputeLink, Finished } from './compute-link.ts';
import type { Context } from './context.ts';
import type { FirstFailure } from './first-failure.ts';
import type { Agreed } from './rendezvous.ts';
import { checkpointDirectory } from './restore.ts';
import { Saver } from './saver.ts';

/** What training ended with. */
export interface Trained {
  finished: Finished;
  weightsDigest: string;
}

/** Opens the writer of checkpoints on rank 0; other ranks write none. */
export function openSaver(context: Context, failure: FirstFailure, onSaved: (step: number) => void): Saver | undefined {
  const { config, incarnation, program, log } = context;
  if (config.rank !== 0) return undefined;
  return new Saver({
    directory: checkpointDirectory(context),
    jobUid: config.job.uid,
    attempt: config.job.attempt,
    keep: config.checkpoint.keep,
    program,
    incarnation,
    storage: disk,
    onSaved: (step, file) => {
      log.info(`wrote ${file}`);
      onSaved(step);
    },
    onFailure: failure.fail,
  });
}

/** Deletes checkpoints of deleted jobs from the directory that this job uses too. A failure is only logged. */
export async function cleanUpBeside(context: Context): Promise<void> {
  const { config, incarnation, log } = context;
  const { neighbours, job, checkpoint } = config;
  if (neighbours === undefined) return;
  const mine = { ...neighbours, ...job, resumeFrom: checkpoint.resumeFrom };
  try {
    for (const { namespace, name, uid } of await cleanUp(checkpointDirectory(context), mine, incarnation, disk)) {
      log.info(
        `deleted the checkpoints of job ${namespace}/${name} (${uid}): the job was deleted longer ago than its checkpoint.ttlSecondsAfterDeleted`,
      );
    }
  } catch (error) {
    log.warn(`could not delete checkpoints of deleted jobs: ${String(error)}`);
  }
}

/** Trains to the end, or to the step that the group agreed to stop after. Does nothing if an earlier attempt has finished. */
export async function train(compute: ComputeLink, agreed: Agreed): Promise<Trained> {
  if (agreed.outcome !== undefined) {
    const { loss, weightsDigest, memory } = agreed.outcome.final;
    const { state } = agreed;
    const finished = { kind: 'finished', state, loss, stopped: false, ...memory } as const;
    return { finished, weightsDigest };
  }
  if (agreed.isFinished) {
    const { state } = agreed;
    const finished = { kind: 'finished', state, loss: undefined, stopped: false, measuredPeakBytes: 0 } as const;
    return { finished, weightsDigest: (await digestState(state)).weights };
  }
  const finished = await compute.train(agreed.state, agreed.exchange);
  const { weights } = await digestState(finished.state);
  return { finished, weightsDigest: weights };
}
