import type { Warning } from '@hayate/crds/warnings.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import type { Announcement, Stop, ValidationDecision } from '../membership/generated/control.ts';
import { type EarlyStoppingState, updateEarlyStopping } from '../program/validation/early-stopping.ts';
import type { Monitor } from '../program/validation/monitor.ts';
import type { ComputeLink } from './compute/link.ts';
import type { StartupProgress } from './compute/messages.ts';
import type { Context } from './context.ts';
import type { Group } from './group/group.ts';
import type { Retained } from './group/retained.ts';
import { jobStorage } from './state/job-storage.ts';
import { PrivateResults } from './state/private-results.ts';
import { checkpointDirectory } from './state/restore.ts';
import { Saver } from './state/saver.ts';
import type { Telemetry } from './telemetry/telemetry.ts';
import { StartupPlanTracker, WorkerError } from './termination.ts';

export interface Resources {
  telemetry: Telemetry;
  retained: Retained;
  /** Collects resources for the caller to dispose. */
  open: AsyncDisposableStack;
  /** Cleanup that runs only if the process continues with another attempt. It runs before `open` is disposed. */
  unwind: AsyncDisposableStack;
}

/** What all phases of an attempt share. See work.ts for the phases. */
export interface Attempt extends Context, Resources {
  compute: ComputeLink;
  failure: FirstFailure;
  validations: ValidationTracker;
  /** Only rank 0 gets any. */
  privateResults: PrivateResults;
  startupPlan: StartupPlanTracker;
  /** Collects the network services that the ranks use to exchange shards of the training state. */
  shardServices: DisposableStack;
  /** Set once the ranks have been asked to stop gracefully. The request may arrive during any phase. */
  stop?: Stop;
  /** The failure of this rank's validation, which ends the attempt once the stop has saved a checkpoint. */
  failureAfterStop?: WorkerError;
}

export function beginAttempt(context: Context, resources: Resources, compute: ComputeLink): Attempt {
  const { telemetry, retained, open, unwind } = resources;
  open.defer(() => telemetry.close());
  const attempt: Attempt = {
    ...context,
    ...resources,
    compute,
    failure: new FirstFailure(),
    validations: new ValidationTracker(),
    privateResults: open.use(new PrivateResults()),
    startupPlan: new StartupPlanTracker(context.settings.device),
    shardServices: unwind.use(open.use(new DisposableStack())),
  };
  // If the operator has replaced a peer's pod, fail at once instead of waiting for the heartbeat timeout.
  const failIfReplaced = ({ attempt: announced, rank }: Announcement) => {
    if (announced === context.config.job.attempt || attempt.stop !== undefined) return;
    const message = `rank ${rank} has a new pod in attempt ${announced}`;
    attempt.failure.fail(new WorkerError({ class: 'peerLost', reason: 'PeerReplaced', message, blamedRank: rank }));
  };
  failIfReplaced(retained.announcements.latest);
  retained.announcements.on('change', failIfReplaced);
  open.defer(() => void retained.announcements.off('change', failIfReplaced));
  return attempt;
}

/** Shows the progress of the startup, and restarts its timeout. */
export function reportProgress({ failure, telemetry }: Attempt, group: Group, progress: StartupProgress): void {
  if (failure.hasFailed) return;
  group.coordinator?.restartStartupTimeout();
  telemetry.progressed(progress);
}

/** Logs a warning and sends it to rank 0. Rank 0 reports it to the operator, which sets a job condition. */
export function reportWarning({ log }: Attempt, group: Group, warning: Warning): void {
  log.warn(warning.message);
  group.member.warn(warning);
}

/** Creates the checkpoint writer. Only rank 0's writer reports its progress. */
export function openSaver(attempt: Attempt, directory = checkpointDirectory(attempt)): Saver {
  const { config, log, telemetry } = attempt;
  const saver = new Saver({
    directory,
    jobUid: config.job.uid,
    attempt: config.job.attempt,
    keep: config.checkpoint.keep,
    storage: jobStorage(attempt),
    onSaved: (step, file) => {
      if (config.rank > 0) return;
      log.info(`wrote ${file}`);
      telemetry.saved(step);
    },
    ...(config.rank === 0 && { onProgress: (progress) => telemetry.saving(progress) }),
    watch: (step, write) => (config.rank > 0 ? write : telemetry.watchCheckpoint(step, write)),
    onFailure: attempt.failure.fail,
    onSkipped: (step, problem) => {
      if (config.rank === 0) log.warn(`skipped the extra checkpoint of step ${step}: ${problem}`);
    },
  });
  // Finish pending writes before the next attempt starts. The next attempt overwrites the state that is being saved,
  // and takes over the directory. First stop exchanging shards with other ranks, so that no write waits for a lost
  // peer.
  attempt.unwind.defer(() => {
    attempt.shardServices.dispose();
    return saver.flush();
  });
  return saver;
}

/** Records an attempt's first failure. Wrap every long wait in {@link race}, so that a failure interrupts the wait. */
export class FirstFailure {
  readonly #failed = Promise.withResolvers<never>();
  hasFailed = false;

  constructor() {
    this.#failed.promise.catch(() => {});
  }

  /** Only the first call has an effect. */
  readonly fail = (error: unknown): void => {
    this.hasFailed = true;
    this.#failed.reject(error);
  };

  /** Fails the attempt if `promise` rejects, even if nobody awaits it. */
  watch<T>(promise: Promise<T>): Promise<T> {
    promise.catch(this.fail);
    return promise;
  }

  race<T>(promise: Promise<T>): Promise<T> {
    return Promise.race([this.#failed.promise, this.watch(promise)]);
  }
}

/** Tracks the best validation result and the early-stopping state. Rank 0 decides, and other ranks follow. */
class ValidationTracker {
  #monitor: Monitor | undefined;
  #earlyStopping: EarlyStoppingState | undefined;

  /** Call before training starts. `earlyStopping` comes from the restored state. */
  begin(monitor: Monitor | undefined, earlyStopping: EarlyStoppingState | undefined): void {
    this.#monitor = monitor;
    this.#earlyStopping = earlyStopping;
  }

  /** Decides from the global validation metrics whether the model is the best so far and whether to stop. */
  decide(step: number, metrics: Readonly<Record<string, number>>): ValidationDecision {
    if (this.#monitor === undefined)
      throw new Error('received validation metrics, but the program has no validation data');
    const value = metrics[this.#monitor.metric] ?? Number.NaN;
    const { earlyStopping, isBest, stopReason } = updateEarlyStopping(
      this.#earlyStopping,
      { step, value },
      this.#monitor,
    );
    this.#earlyStopping = earlyStopping;
    return { step, metrics, isBest, stopReason };
  }

  attachTo<T extends Pick<TrainingState, 'earlyStopping'>>(state: T): T {
    return this.#earlyStopping === undefined ? state : { ...state, earlyStopping: this.#earlyStopping };
  }
}
