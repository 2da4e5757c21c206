import { setImmediate } from 'node:timers/promises';
import { jobFileOf } from '../checkpoint/jobs.ts';
import type { Termination } from '../errors/termination.ts';
import { formatValidation } from '../format.ts';
import type { Announcement, Stop } from '../membership/generated/control.ts';
import type { Member } from '../membership/member.ts';
import { RecoveryPeer } from '../membership/recovery/service.ts';
import { reuseMessage } from '../memory/measured-reuse.ts';
import { type Backend, openBackend } from './backend.ts';
import { type Context, times } from './context.ts';
import type { EarlyBuild } from './early-build.ts';
import { cacheDirectory, openPeerStore, openRank0Store } from './executables.ts';
import { FirstFailure } from './first-failure.ts';
import { type Group, openGroup } from './group.ts';
import { gracePeriodMs } from './job-storage.ts';
import { rendezvous } from './rendezvous.ts';
import { trainingDigest } from './restore.ts';
import type { Retained } from './retained.ts';
import type { Telemetry } from './telemetry/telemetry.ts';
import { afterGroupFailure, mayBeSecondary, terminated, terminationOf, WorkerError } from './termination.ts';
import { cleanUpDeletedJobs, openSaver, train } from './train.ts';
import { ValidationTracker } from './validation-tracker.ts';

interface Attempt {
  telemetry: Telemetry;
  retained: Retained;
  build: EarlyBuild;
  /** Collects resources for the caller to dispose. */
  open: AsyncDisposableStack;
  /** Collects what must happen before that, if the process continues with another attempt. */
  unwind: AsyncDisposableStack;
}

/**
 * Runs one attempt of a rank: setup, rendezvous, training and the final barrier.
 * @returns undefined on completion, or the termination after a graceful stop
 * @throws WorkerError with the root cause of any failure
 */
export async function work(
  context: Context,
  { telemetry, retained, build, open, unwind }: Attempt,
): Promise<Termination | undefined> {
  const { config, log } = context;
  const { compute, building } = build;
  const { announcements, credentials, executables, snapshots } = retained;
  const failure = new FirstFailure();
  let group: Group | undefined;
  let backend: Backend | undefined;
  let stop: Stop | undefined;

  const tracker = new ValidationTracker();
  const saver = openSaver(context, failure, telemetry);
  const joined = Promise.withResolvers<Member>();
  const warn = (message: string) => log.warn(message);
  const [survivor] = config.replacement?.survivors.map((address) => new RecoveryPeer(address, credentials)) ?? [];
  build.attach({
    store:
      config.rank === 0 ? openRank0Store(cacheDirectory(context), warn, survivor) : openPeerStore(joined.promise, warn),
    onReport: (report) => {
      // After a rank is lost, other GPUs may briefly continue with partially reduced gradients. Those results must not
      // be checkpointed.
      if (failure.hasFailed) return;
      switch (report.kind) {
        case 'compiling':
          group?.coordinator?.restartStartupTimeout();
          return telemetry.compiling(report.progress);
        case 'downloading':
          group?.coordinator?.restartStartupTimeout();
          return telemetry.downloading(report.progress);
        case 'completions':
          return telemetry.generated(report);
        case 'step':
          telemetry.stepped(report);
          group?.member.stepped(report.step, report.loss ?? Number.NaN, telemetry.stepTotals);
          if (report.reuse !== undefined) log.info(`memory: ${reuseMessage(report.reuse)}`);
          if (report.warning !== undefined) log.warn(report.warning);
          return;
        case 'warning':
          return log.warn(report.message);
        case 'memorySnapshot':
          telemetry.memorySnapshotTaken(report.position.step, report.pauseSeconds);
          return snapshots?.commit({ ...tracker.attachTo(report.position), history: telemetry.history });
        case 'recorded':
          return telemetry.recorded(report.recorded);
        case 'validationReport':
          return group?.member.reportValidation(report.measured);
        case 'snapshot':
          log.info(`the snapshot of step ${report.state.step} took ${report.pauseSeconds.toFixed(3)} s`);
          return saver?.save(tracker.attachTo(report.state), telemetry.history);
        case 'best':
          return saver?.saveBest(report.state, telemetry.history);
      }
    },
    flush: () => saver?.flush(),
    onFailure: failure.fail,
  });
  open.defer(() => telemetry.close());
  // The next attempt overwrites the state buffer, and would fence a pending write.
  unwind.defer(() => saver?.flush());

  // The operator may learn of a lost node before the heartbeat timeout. A graceful stop is completed first.
  const onAnnouncement = ({ attempt, rank }: Announcement) => {
    if (attempt === config.job.attempt || stop !== undefined) return;
    const message = `rank ${rank} has a new pod in attempt ${attempt}`;
    failure.fail(new WorkerError({ class: 'peerLost', reason: 'PeerReplaced', message, blamedRank: rank }));
  };
  onAnnouncement(announcements.latest);
  announcements.on('change', onAnnouncement);
  open.defer(() => void announcements.off('change', onAnnouncement));

  try {
    // Runs before rendezvous, so that an unwritable volume is reported immediately instead of after hours of training.
    if (saver !== undefined) await failure.race(saver.begin(jobFileOf(config)));
    group = openGroup(context, retained, {
      onLoss: (loss) => telemetry.recordLoss(loss),
      stopStep: () => telemetry.unreachedStep,
      onStop: (agreed) => {
        stop = agreed;
        compute.stop(agreed.afterStep);
      },
      decide: (step, metrics) => tracker.decide(step, metrics),
      onConfusionMatrix: (matrix) => telemetry.recordConfusionMatrix(matrix),
      onStraggler: (straggler) => telemetry.recordStraggler(straggler),
      onValidationDecision: ({ stopReason, ...result }) => {
        if (config.rank === 0) log.info(formatValidation(result));
        else tracker.decide(result.step, result.metrics);
        telemetry.validated(result);
        compute.sendValidationDecision({ isBest: result.isBest, stopReason });
      },
      onEnd: failure.fail,
    });
    open.defer(group.close);
    const gracePeriodEnd = stopOnSigterm(context, group, failure, open);

    await failure.race(group.member.join());
    joined.resolve(group.member);
    const first = await failure.race(building);
    group.coordinator?.offerExecutables(executables);
    log.info('joined the process group and built the model');
    backend = await openBackend(context, { group, compute, built: first, onFailure: failure.fail });
    open.defer(backend.close);
    telemetry.countBytes(backend.sentBytes);
    const agreed = await failure.race(rendezvous(context, { group, backend, compute, saver, retained }));
    const { built, plan, constants, state } = agreed;
    for (const choice of built.choices) log.info(choice);
    log.info(
      state.step < agreed.steps && !agreed.isFinished
        ? `training ${built.parameters} parameters from step ${state.step} to ${agreed.steps}`
        : `nothing to train: all ${state.step} steps are already complete`,
    );
    tracker.begin(built.monitor, state.earlyStopping);
    telemetry.started(built, { plan, constants }, state.step, agreed);
    const cleaning = cleanUpDeletedJobs(context);
    const { finished, weightsDigest } = await failure.race(train(compute, agreed, snapshots));
    if (finished.stoppedEarly !== undefined)
      log.info(`stopped early after step ${finished.state.step}: ${finished.stoppedEarly}`);
    telemetry.ended(finished, weightsDigest);
    const save = async () => {
      saver?.save(tracker.attachTo(finished.state), telemetry.history);
      await saver?.flush();
    };
    // After SIGTERM the worker may be killed at any time, so it saves immediately. On normal completion, rank 0 saves
    // only after all ranks have reported identical weights.
    // The state after a stop stays valid if a peer is killed, so only the grace period limits that write.
    if (finished.stopped) await Promise.race([save(), gracePeriodEnd]);
    await failure.race(group.member.done({ step: finished.state.step, weightsDigest }));
    if (!finished.stopped && agreed.outcome === undefined) {
      await failure.race(save());
      telemetry.exported(
        await saver?.writeModel(config.job, finished.state, telemetry.history).catch(warnExportFailed(log)),
      );
    }

    if (stop !== undefined && finished.stopped) return stopTermination(context, stop, finished.state.step);
    await cleaning;
    const ended = await telemetry.report();
    if (agreed.outcome === undefined) {
      await saver?.saveResult(ended, trainingDigest(config)).catch((error: Error) => log.warn(error.message));
    }
    // Log the report too, since a pod's logs outlive its files.
    log.info({ report: ended.final }, `finished ${finished.state.step} steps; weights ${weightsDigest}`);
    return undefined;
  } catch (error) {
    const cause = await firstCause(error, group, context, telemetry.stepsDone);
    unwind.defer(() => backend?.abort(cause.termination.blamedRank ?? announcements.latest.rank));
    throw cause;
  }
}

/** A failed export does not fail the job, because the last checkpoint also contains the model. */
function warnExportFailed(log: Context['log']) {
  return (error: Error): undefined => {
    log.warn(`${error.message}; run hayate export to create the model from the last checkpoint`);
  };
}

/** On SIGTERM, requests a common stop step. Fails the rank and resolves when the grace period is about to expire. */
function stopOnSigterm(
  { stopping, config }: Context,
  group: Group,
  failure: FirstFailure,
  open: AsyncDisposableStack,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const expire = () => {
    failure.fail(terminated(config.rank, 'without a final checkpoint; raise terminationGracePeriodSeconds'));
    resolve();
  };
  const end = () => {
    if (!group.member.requestStop()) failure.fail(terminated(config.rank, 'before it had joined its group'));
    setTimeout(expire, Math.max(gracePeriodMs(config) - times.exitMs, 1000)).unref();
  };
  if (stopping.aborted) end();
  else stopping.addEventListener('abort', end, { once: true });
  open.defer(() => stopping.removeEventListener('abort', end));
  return promise;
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
  { config: { rank }, stopping }: Context,
  step: number,
): Promise<WorkerError> {
  const termination = terminationOf(error);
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
  return new WorkerError({ step, ...reported }, { cause: error });
}
