import { setImmediate } from 'node:timers/promises';
import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { Warning } from '@hayate/crds/warnings.ts';
import { onlyEvaluates, type StartupPhase, type Transfer } from '@hayate/crds/worker-config.ts';
import { digestWeights } from '../checkpoint/digest.ts';
import type { JobIdentity } from '../checkpoint/identity.ts';
import { jobFileOf } from '../checkpoint/jobs.ts';
import type { TrainingState } from '../checkpoint/state.ts';
import { shardCount } from '../checkpoint/state-buffer.ts';
import type { Termination } from '../errors/termination.ts';
import { formatValidation } from '../format.ts';
import type { Announcement, Stop, ValidationDecision } from '../membership/generated/control.ts';
import { RecoveryPeer } from '../membership/recovery/service.ts';
import { type EarlyStoppingState, updateEarlyStopping } from '../program/validation/early-stopping.ts';
import type { Monitor } from '../program/validation/monitor.ts';
import type { ComputeLink, Finished, Report } from './compute/link.ts';
import type { StartupProgress } from './compute/messages.ts';
import { type Context, times } from './context.ts';
import { explainFailure } from './fabric/diagnosis.ts';
import { type Group, openGroup } from './group/group.ts';
import type { Retained } from './group/retained.ts';
import type { SnapshotHolder } from './group/snapshot-holder.ts';
import type { EarlyBuild } from './start/early-build.ts';
import { EarlyLoad } from './start/early-load.ts';
import { cacheDirectory, openPeerStore, openRank0Store } from './start/executables.ts';
import { type Backend, openBackend, type RendezvousResult, rendezvous } from './start/rendezvous.ts';
import { withBaseModelAdvice } from './state/base-model.ts';
import { folderDescriber, PretrainedFiles } from './state/initial-weights.ts';
import { gracePeriodMs, jobStorage } from './state/job-storage.ts';
import { checkpointDirectory, openPinnedRevisions, trainingDigest } from './state/restore.ts';
import { Saver } from './state/saver.ts';
import { openShardGroup, requireSharedStorage, type ShardGroup } from './state/shard-group.ts';
import type { TransferCounter } from './state/transfer-counter.ts';
import { withFiniteMetrics } from './telemetry/report.ts';
import type { Telemetry } from './telemetry/telemetry.ts';
import {
  afterGroupFailure,
  mayBeSecondary,
  StartupPlanTracker,
  terminated,
  terminationOf,
  WorkerError,
} from './termination.ts';

interface Resources {
  telemetry: Telemetry;
  retained: Retained;
  build: EarlyBuild;
  /** Collects resources for the caller to dispose. */
  open: AsyncDisposableStack;
  /** Collects what must happen before that, if the process continues with another attempt. */
  unwind: AsyncDisposableStack;
}

/**
 * Runs one attempt of a rank.
 * @returns undefined on completion, or the termination after a graceful stop
 * @throws WorkerError with the root cause of any failure
 */
export async function work(context: Context, resources: Resources): Promise<Termination | undefined> {
  const attempt = new Attempt(context, resources);
  try {
    const group = await attempt.join();
    const agreed = await attempt.rendezvous(group);
    const trained = await attempt.train(agreed);
    return await attempt.finish(group, agreed, trained);
  } catch (error) {
    throw await attempt.abort(error);
  }
}

/** The phases of an attempt, and the events of the compute thread and the group, which arrive during any phase. */
class Attempt {
  readonly #context: Context;
  readonly #resources: Resources;
  readonly #failure = new FirstFailure();
  readonly #tracker = new ValidationTracker();
  readonly #startupPlan: StartupPlanTracker;
  readonly #joined = Promise.withResolvers<Group>();
  readonly #gracePeriodEnd = Promise.withResolvers<void>();
  readonly #shardServices = new DisposableStack();
  readonly #pretrained: PretrainedFiles;
  readonly #earlyLoad: EarlyLoad;
  readonly #describeFolder: (name: string) => Promise<string>;
  /** Set on rank 0, and on all ranks if the state is sharded. */
  #saver: Saver | undefined;
  #shards: ShardGroup | undefined;
  #probed: ReturnType<typeof requireSharedStorage> | undefined;
  #group: Group | undefined;
  #backend: Backend | undefined;
  #identity: JobIdentity | undefined;
  #stop: Stop | undefined;

  constructor(context: Context, resources: Resources) {
    const { config, log } = context;
    const { telemetry, retained, build, open, unwind } = resources;
    const { announcements, credentials } = retained;
    this.#context = context;
    this.#resources = resources;
    this.#startupPlan = new StartupPlanTracker(context.settings.device);
    if (config.rank === 0 && !onlyEvaluates(config)) this.#saver = openSaver(context, this.#failure, telemetry);
    this.#describeFolder = folderDescriber(context);
    this.#pretrained = new PretrainedFiles(context, (download) => {
      if (this.#failure.hasFailed) throw new Error('the attempt has ended');
      this.#onReport({ kind: 'progress', download });
    });
    this.#earlyLoad = new EarlyLoad(context, {
      compute: build.compute,
      files: this.#pretrained,
      retained,
      joined: this.#joined.promise,
      open: this.#shardServices,
    });

    const warn = (message: string) => log.warn(message);
    const [survivor] = config.replacement?.survivors.map((address) => new RecoveryPeer(address, credentials)) ?? [];
    build.attach({
      store:
        config.rank === 0
          ? openRank0Store(cacheDirectory(context), warn, survivor)
          : openPeerStore(
              this.#joined.promise.then(({ member }) => member),
              warn,
            ),
      pinRevision: (revision, commit) =>
        this.#failure.race(this.#joined.promise.then(({ member }) => member.pinRevision(revision, commit))),
      describeFolder: (name) =>
        config.rank === 0
          ? this.#describeFolder(name)
          : this.#failure.race(this.#joined.promise.then(({ member }) => member.describeFolder(name))),
      onReport: (report) => this.#onReport(report),
      flush: () => this.#saver?.flush(),
      onFailure: this.#failure.fail,
    });
    open.defer(() => telemetry.close());
    // The next attempt overwrites the state buffer, and would fence a pending write.
    unwind.defer(() => this.#saver?.flush());
    unwind.use(this.#shardServices);
    open.use(this.#shardServices);

    this.#onAnnouncement(announcements.latest);
    announcements.on('change', this.#onAnnouncement);
    open.defer(() => void announcements.off('change', this.#onAnnouncement));
  }

  async join(): Promise<Group> {
    const { telemetry, retained, build, open } = this.#resources;
    const { config, log } = this.#context;
    // Runs before rendezvous, so that an unwritable volume is reported immediately instead of after hours of training.
    if (this.#saver !== undefined) await this.#failure.race(this.#saver.begin(jobFileOf(config)));
    const pinRevision = openPinnedRevisions(this.#context);
    const group = openGroup(this.#context, retained, {
      onLoss: (loss, step) => telemetry.recordLoss(loss, step),
      stopStep: () => telemetry.unreachedStep,
      onStop: (stop) => {
        this.#stop = stop;
        build.compute.stop(stop.afterStep);
      },
      decide: (step, metrics) => this.#tracker.decide(step, metrics),
      onReachability: (reachability) => telemetry.recordReachability(reachability),
      onConfusionMatrix: (matrix) => telemetry.recordConfusionMatrix(matrix),
      onStraggler: (straggler) => telemetry.recordStraggler(straggler),
      onWarning: (warning) => telemetry.recordWarning(warning),
      onValidationDecision: ({ stopReason, ...result }) => {
        if (config.rank === 0) log.info({ validation: withFiniteMetrics(result) }, formatValidation(result));
        else this.#tracker.decide(result.step, result.metrics);
        telemetry.validated(result);
        build.compute.sendValidationDecision({ isBest: result.isBest, stopReason });
      },
      pinRevision: (revision, commit) => this.#failure.race(pinRevision(revision, commit)),
      describeFolder: this.#describeFolder,
      onEnd: this.#failure.fail,
    });
    this.#group = group;
    open.defer(group.close);
    this.#stopOnSigterm(group);
    await this.#failure.race(group.member.join());
    this.#joined.resolve(group);
    // Compiling takes minutes. Only with Auto must it decide whether the weights span pods.
    if (config.memory.sharding === 'Full') this.#probed = requireSharedStorage(this.#context, group.member);
    this.#probed?.catch(this.#failure.fail);
    return group;
  }

  async rendezvous(group: Group): Promise<RendezvousResult> {
    const { telemetry, retained, build, open } = this.#resources;
    const { compute } = build;
    const built = await this.#failure.race(build.building);
    this.#startupPlan.built(built);
    telemetry.enter('connecting');
    group.coordinator?.offerExecutables(retained.executables);
    this.#context.log.info('joined the process group and built the model');
    const backend = await openBackend(this.#context, {
      group,
      compute,
      built,
      onFailure: this.#failure.fail,
      onNetwork: (network) => telemetry.connected(network),
      onWarning: (warning) => this.#warn(warning),
    });
    this.#backend = backend;
    open.defer(backend.close);
    const openStorage = async (buffer: TrainingState, reading: TransferCounter) => {
      if (shardCount(buffer) !== undefined)
        await this.#openShards(group, buffer, { reading, sharding: built.sharding });
      return { saver: this.#saver, shards: this.#shards };
    };
    const onProgress = (progress: StartupProgress) => this.#onReport({ kind: 'progress', ...progress });
    const onPhase = (phase: StartupPhase) => telemetry.enter(phase);
    const parts = { group, backend, compute, openStorage, onProgress, onPhase, retained, pretrained: this.#pretrained };
    return await this.#failure.race(rendezvous(this.#context, { ...parts, earlyLoad: this.#earlyLoad, build: built }));
  }

  async #openShards(
    group: Group,
    buffer: TrainingState,
    options: { reading: TransferCounter; sharding: ShardingKind },
  ): Promise<void> {
    const { telemetry, retained } = this.#resources;
    const attempt = { ...options, group, retained, onFailure: this.#failure.fail, probed: this.#probed };
    this.#shards = await openShardGroup(this.#context, attempt, buffer, this.#shardServices);
    if (onlyEvaluates(this.#context.config)) return;
    this.#saver ??= openSaver(this.#context, this.#failure, telemetry, this.#shards.directory);
    this.#saver.setWriters(this.#shards);
  }

  async train(agreed: RendezvousResult): Promise<TrainResult> {
    const { telemetry, retained, build } = this.#resources;
    const { log } = this.#context;
    const { built, plan, constants, state } = agreed;
    for (const choice of built.choices) log.info(choice);
    if (state.step < agreed.steps && !agreed.isFinished)
      log.info(`training ${built.parameters} parameters from step ${state.step} to ${agreed.steps}`);
    else if (agreed.steps > 0) log.info(`nothing to train: all ${state.step} steps are already complete`);
    this.#identity = agreed.identity;
    this.#tracker.begin(built.monitor, state.earlyStopping);
    telemetry.started(built, { plan, constants }, state.step, agreed);
    const { finished, weightsDigest } = await this.#failure.race(
      train(build.compute, agreed, retained.snapshots, this.#shards),
    );
    if (finished.stoppedEarly !== undefined)
      log.info(`stopped early after step ${finished.state.step}: ${finished.stoppedEarly}`);
    telemetry.ended(finished, weightsDigest);
    return { finished, weightsDigest };
  }

  /** Compares the final weights of all ranks, and saves the last checkpoint, the model and the result. */
  async finish(
    group: Group,
    { outcome, built, isFinished }: RendezvousResult,
    { finished, weightsDigest }: TrainResult,
  ): Promise<Termination | undefined> {
    const { telemetry } = this.#resources;
    const { config, log } = this.#context;
    const { state, stopped } = finished;
    const save = async () => {
      this.#saver?.save(this.#tracker.attachTo(state), telemetry.history);
      await this.#saver?.flush();
    };
    // After SIGTERM the worker may be killed at any time, so it saves immediately. On normal completion, rank 0 saves
    // only after all ranks have reported identical weights.
    // The state after a stop stays valid if a peer is killed, so only the grace period limits that write.
    if (stopped) await Promise.race([save(), this.#gracePeriodEnd.promise]);
    else if (this.#shards !== undefined && !isFinished) {
      // Shards are saved together, so before the final barrier.
      const digests = await this.#failure.race(this.#shards.allGather('digest', weightsDigest));
      if (digests.every((digest) => digest === weightsDigest)) await this.#failure.race(save());
    }
    await this.#failure.race(group.member.done({ step: state.step, weightsDigest }));
    if (!stopped && !isFinished && config.rank === 0) {
      await this.#failure.race(save());
      await this.#export(state, built.savesBest === true);
    }

    if (this.#stop !== undefined && stopped) return stopTermination(this.#context, this.#stop, state.step);
    const ended = await telemetry.report();
    if (outcome === undefined && config.rank === 0) {
      await this.#saver?.saveResult(ended, trainingDigest(config)).catch((error: Error) => log.warn(error.message));
    }
    // Log the report too, since a pod's logs outlive its files.
    log.info({ report: ended.final }, `finished ${state.step} steps; weights ${weightsDigest}`);
    return undefined;
  }

  /** A failed export does not fail the job, because the last checkpoint also contains the model. */
  async #export(state: TrainingState, savesBest: boolean): Promise<void> {
    const { telemetry } = this.#resources;
    const { config, log } = this.#context;
    const warn = (warning: Warning) => {
      log.warn(warning.message);
      telemetry.recordWarning(warning);
    };
    try {
      const warning = await this.#saver?.settle(state, telemetry.history, savesBest);
      if (warning !== undefined) warn(warning);
      const onProgress = (progress: Transfer) => telemetry.downloading({ ...progress, kind: 'export' });
      telemetry.exported(await this.#saver?.writeModel(config.job, state, telemetry.history, onProgress));
    } catch (error) {
      const advice = 'run hayate export to create the model from the last checkpoint';
      warn({ reason: 'ExportFailed', message: `${(error as Error).message}; ${advice}` });
    }
  }

  /** Reports a failure to the group, and returns its root cause. */
  async abort(error: unknown): Promise<WorkerError> {
    const { telemetry, retained, unwind } = this.#resources;
    const cause = await firstCause(error, this.#group, this.#context, telemetry.stepsDone);
    unwind.defer(() => this.#backend?.abort(cause.blamedRank ?? retained.announcements.latest.rank));
    return new WorkerError(this.#startupPlan.attachTo(withBaseModelAdvice(cause, this.#context)), { cause: error });
  }

  /** Logs a warning and has rank 0 report it, so that it becomes a condition of the job. */
  #warn(warning: Warning): void {
    this.#context.log.warn(warning.message);
    void this.#joined.promise.then(({ member }) => member.warn(warning));
  }

  #onReport(report: Report): void {
    // After a rank is lost, other GPUs may briefly continue with partially reduced gradients. Those results must not be
    // checkpointed.
    if (this.#failure.hasFailed) return;
    const { telemetry, retained } = this.#resources;
    const { log } = this.#context;
    switch (report.kind) {
      case 'progress': {
        const { kind: _, ...progress } = report;
        this.#group?.coordinator?.restartStartupTimeout();
        return telemetry.progressed(progress);
      }
      case 'phase':
        return telemetry.enter(report.phase);
      case 'pretrained':
        this.#pretrained.prefetch(report).catch(this.#failure.fail);
        return void this.#earlyLoad.start(report.source.name).catch(this.#failure.fail);
      case 'reserved':
        return this.#startupPlan.reserved(report);
      case 'layout':
        return this.#earlyLoad.propose(report.layout);
      case 'completions':
        return telemetry.generated(report);
      case 'step':
        this.#startupPlan.stepped();
        telemetry.stepped(report);
        this.#group?.member.stepped(report.step, report.loss ?? Number.NaN, telemetry.stepTotals);
        if (report.warning !== undefined) log.warn(report.warning);
        return;
      case 'warning':
        return report.reason === undefined
          ? log.warn(report.message)
          : this.#warn({ ...report, reason: report.reason });
      case 'memorySnapshot':
        telemetry.memorySnapshotTaken(report.position.step, report.pauseSeconds);
        return retained.snapshots?.commit({
          ...this.#tracker.attachTo(report.position),
          history: telemetry.history,
          identity: this.#identity,
        });
      case 'recorded':
        return telemetry.recorded(report.recorded);
      case 'validationReport':
        return this.#group?.member.reportValidation(report.measured);
      case 'checkpointProposal':
        return void this.#failure.race(this.#shards!.allGather('checkpoint', String(report.isReady))).then(
          (answers) => this.#resources.build.compute.answerProposal(!answers.includes('false')),
          () => {},
        );
      case 'checkpoint':
        log.info(`copying the checkpoint of step ${report.state.step} took ${report.pauseSeconds.toFixed(3)} s`);
        return this.#saver?.save(this.#tracker.attachTo(report.state), telemetry.history);
      case 'best':
        return this.#saver?.saveBest(report.state, telemetry.history);
    }
  }

  /** The operator may learn of a lost node before the heartbeat timeout. A graceful stop is completed first. */
  readonly #onAnnouncement = ({ attempt, rank }: Announcement): void => {
    if (attempt === this.#context.config.job.attempt || this.#stop !== undefined) return;
    const message = `rank ${rank} has a new pod in attempt ${attempt}`;
    this.#failure.fail(new WorkerError({ class: 'peerLost', reason: 'PeerReplaced', message, blamedRank: rank }));
  };

  /** On SIGTERM, requests a common stop step. Fails the rank when the grace period is about to expire. */
  #stopOnSigterm({ member }: Group): void {
    const { stopping, config } = this.#context;
    const fail = (when: string) => this.#failure.fail(terminated(config.rank, when));
    const expire = () => {
      fail('without a final checkpoint; raise terminationGracePeriodSeconds');
      this.#gracePeriodEnd.resolve();
    };
    const end = () => {
      if (!member.requestStop()) fail('before it had joined its group');
      setTimeout(expire, Math.max(gracePeriodMs(config) - times.exitMs, 1000)).unref();
    };
    if (stopping.aborted) end();
    else stopping.addEventListener('abort', end, { once: true });
    this.#resources.open.defer(() => stopping.removeEventListener('abort', end));
  }
}

/** The termination after a graceful stop, depending on whether this rank or a peer received SIGTERM. */
function stopTermination({ stopping, config }: Context, stop: Stop, step: number): Termination {
  if (stopping.aborted) return terminated(config.rank, `after step ${step}, with all ranks`).termination;
  const message = `rank ${stop.requestedBy} received SIGTERM, so all ranks stopped after step ${step}`;
  return { class: 'peerLost', reason: 'PeerTerminated', message, step, blamedRank: stop.requestedBy };
}

/** Reports this rank's failure to the group. Returns the group's root cause if the failure originated on a peer. */
async function firstCause(
  error: unknown,
  group: Group | undefined,
  { config: { rank }, stopping, fabric }: Context,
  step: number,
): Promise<Termination> {
  const termination = fabric ? explainFailure(terminationOf(error), fabric()) : terminationOf(error);
  const isSecondary = mayBeSecondary(termination, rank);
  const cause = {
    class: termination.class,
    blamedRank: isSecondary ? termination.blamedRank : rank,
    message: termination.message,
  };
  const rootCause = await group?.member.abort(cause, times.rootCauseTimeoutMs);
  // A SIGTERM that arrived together with the group's message is handled first.
  await setImmediate();
  const reported = isSecondary
    ? afterGroupFailure(terminationOf(rootCause ?? error), rank, stopping.aborted)
    : termination;
  return { step, ...reported };
}

export interface TrainResult {
  finished: Finished;
  weightsDigest: string;
}

/** Creates the checkpoint writer. Only that of rank 0 reports its progress. */
export function openSaver(
  context: Context,
  failure: FirstFailure,
  telemetry: Telemetry,
  directory = checkpointDirectory(context),
): Saver {
  const { config, log } = context;
  return new Saver({
    directory,
    jobUid: config.job.uid,
    attempt: config.job.attempt,
    keep: config.checkpoint.keep,
    storage: jobStorage(context),
    onSaved: (step, file) => {
      if (config.rank > 0) return;
      log.info(`wrote ${file}`);
      telemetry.saved(step);
    },
    ...(config.rank === 0 && { onProgress: (progress) => telemetry.saving(progress) }),
    watch: (step, write) => (config.rank > 0 ? write : telemetry.watchCheckpoint(step, write)),
    onFailure: failure.fail,
  });
}

/** Trains to completion or to the agreed stop step. Does nothing if an earlier attempt has finished. */
export async function train(
  compute: ComputeLink,
  agreed: RendezvousResult,
  snapshots: SnapshotHolder | undefined,
  shards: ShardGroup | undefined,
): Promise<TrainResult> {
  const { state, outcome, isFinished } = agreed;
  // A sharded rank can neither finish an update alone nor hold the whole state, so recovery uses the checkpoint.
  if (agreed.built.sharding === 'None' && snapshots && !isFinished) compute.keepSnapshots(snapshots.bufferFor(state));
  const { loss, memory = { measuredPeakBytes: 0 } } = outcome?.final ?? {};
  const finished: Finished = isFinished
    ? { kind: 'finished', state, loss, stopped: false, ...memory }
    : await compute.train(state, agreed.allReduce);
  const weightsDigest = await digestWeights(finished.state, shards && ((own) => shards.allGather('digest', own)));
  return { finished, weightsDigest };
}

/** Latches a worker's first failure. Every long wait is raced against it. */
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

  /** Races `promise` against the first failure. */
  race<T>(promise: Promise<T>): Promise<T> {
    promise.catch(this.fail);
    return Promise.race([this.#failed.promise, promise]);
  }
}

/** Tracks the best validation result and the early-stopping state. Rank 0 decides, and other ranks follow. */
export class ValidationTracker {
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

  /** Attaches the early-stopping state for checkpointing. */
  attachTo<T extends Pick<TrainingState, 'earlyStopping'>>(state: T): T {
    return this.#earlyStopping === undefined ? state : { ...state, earlyStopping: this.#earlyStopping };
  }
}
