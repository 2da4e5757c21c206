import { setImmediate } from 'node:timers/promises';
import { jobFileOf } from '../checkpoint/jobs.ts';
import type { Termination } from '../errors/termination.ts';
import { formatValidation } from '../format.ts';
import type { Stop } from '../membership/generated/control.ts';
import { reuseSentence } from '../memory/measured-reuse.ts';
import { openBackend } from './backend.ts';
import { ComputeLink } from './compute-link.ts';
import { type Context, times } from './context.ts';
import { FirstFailure } from './first-failure.ts';
import { type Group, openGroup } from './group.ts';
import { Judge } from './judge.ts';
import { rendezvous } from './rendezvous.ts';
import { convolutionsBefore, trainingDigest } from './restore.ts';
import type { Telemetry } from './telemetry/telemetry.ts';
import { afterPeer, isSuffered, terminated, terminationOf, WorkerError } from './termination.ts';
import { cleanUpBeside, openSaver, train } from './train.ts';

/**
 * The whole run of a worker: it opens everything, joins the group, trains, and leaves together with the group.
 * @param open closes everything that was opened
 * @returns undefined when the training is done, or the termination if the group was asked to stop before
 * @throws WorkerError that names the first cause of any other end
 */
export async function work(
  context: Context,
  telemetry: Telemetry,
  open: AsyncDisposableStack,
): Promise<Termination | undefined> {
  const { config, engine, settings, log } = context;
  const failure = new FirstFailure();
  let group: Group | undefined;
  let stop: Stop | undefined;

  const judge = new Judge();
  const saver = openSaver(context, failure, (step) => telemetry.saved(step));
  const compute = new ComputeLink(new URL('./compute/thread.ts', import.meta.url), {
    onReport: (report) => {
      // After a rank is lost, the GPUs of the others may go on for a moment with incomplete sums. No checkpoint may contain these.
      if (failure.hasHappened) return;
      switch (report.kind) {
        case 'step':
          telemetry.stepped(report);
          group?.member.stepped(report.step, report.loss ?? Number.NaN);
          if (report.reuse !== undefined) log.info(`memory: ${reuseSentence(report.reuse)}`);
          if (report.warning !== undefined) log.warn(report.warning);
          return;
        case 'warning':
          return log.warn(report.message);
        case 'recorded':
          return telemetry.recorded(report.recorded);
        case 'measured':
          return group?.member.measured(report.measured);
        case 'snapshot':
          return saver?.save(judge.after(report.state), telemetry.history);
        case 'best':
          return saver?.keepBest(report.state, telemetry.history);
      }
    },
    onFailure: failure.fail,
  });
  open.defer(() => compute.close());

  try {
    const building = compute.build(config, engine, settings, await convolutionsBefore(context));
    open.defer(await telemetry.serve());
    // Before the group meets, so that a volume that cannot be written is reported at once, not after hours of training.
    if (saver !== undefined) await failure.or(saver.begin(jobFileOf(config)));
    group = await openGroup(context, {
      onLoss: (loss) => telemetry.averaged(loss),
      stopStep: () => telemetry.unreachedStep,
      onStop: (agreed) => {
        stop = agreed;
        compute.stop(agreed.afterStep);
      },
      judge: (step, metrics) => judge.judge(step, metrics),
      onValidationDecision: ({ stopReason, ...result }) => {
        if (config.rank === 0) log.info(formatValidation(result));
        telemetry.validated(result);
        compute.judged({ isBest: result.isBest, stopReason });
      },
      onEnd: failure.fail,
    });
    open.defer(group.close);
    endOnRequest(context, group, failure);

    const [first] = await failure.or(Promise.all([building, group.member.join()]));
    log.info('has joined its group and built its training');
    const backend = await failure.or(openBackend(context, { group, compute, built: first, onFailure: failure.fail }));
    open.defer(backend.close);
    telemetry.countBytes(backend.sentBytes);
    const agreed = await failure.or(rendezvous(context, group, backend, saver));
    const { built, plan, constants, state } = agreed;
    for (const choice of built.choices) log.info(choice);
    log.info(
      state.step < agreed.steps && !agreed.isFinished
        ? `trains ${built.parameters} parameters from step ${state.step} to ${agreed.steps}`
        : `trains nothing: all ${state.step} steps were done before`,
    );
    judge.begin(built.monitor, state.earlyStopping);
    telemetry.started(built, { plan, constants }, state.step, agreed);
    const cleaning = cleanUpBeside(context);
    const { finished, weightsDigest } = await failure.or(train(compute, agreed));
    if (finished.stoppedEarly !== undefined)
      log.info(`stopped early after step ${finished.state.step}: ${finished.stoppedEarly}`);
    telemetry.ended(finished, weightsDigest);
    const save = async () => {
      saver?.save(judge.after(finished.state), telemetry.history);
      await saver?.flush();
    };
    // A worker that was asked to end may be killed at any moment, so it saves at once. After a finished training, rank 0 saves
    // only when all ranks have reported the same weights.
    if (finished.stopped) await failure.or(save());
    await failure.or(group.member.done({ step: finished.state.step, weightsDigest }));
    if (!finished.stopped && agreed.outcome === undefined) {
      await failure.or(save());
      telemetry.exported(await saver?.writeModel(config.job, finished.state, telemetry.history).catch(unwritten(log)));
    }

    if (stop !== undefined && finished.stopped) return asked(context, stop, finished.state.step);
    await cleaning;
    const ended = await telemetry.report();
    if (agreed.outcome === undefined) {
      await saver?.keep(ended, trainingDigest(config)).catch((error: Error) => log.warn(error.message));
    }
    // Log the report too: a pod's log can still be read after it has ended, but its files cannot.
    log.info({ report: ended.final }, `finished ${finished.state.step} steps; weights ${weightsDigest}`);
    return undefined;
  } catch (error) {
    throw await firstCause(error, group, context, telemetry.stepsDone);
  }
}

/** The last checkpoint contains the model too, so the training has not failed. */
function unwritten(log: Context['log']) {
  return (error: Error): undefined => {
    log.warn(`${error.message}; hayate export makes the model of the last checkpoint`);
  };
}

/** On SIGTERM asks the group for a common last step. If that takes too long for the pod's grace period, ends without it. */
function endOnRequest({ stopping, config }: Context, group: Group, failure: FirstFailure): void {
  const end = () => {
    if (!group.member.requestStop()) failure.fail(terminated(config.rank, 'before it had joined its group'));
    setTimeout(() => failure.fail(terminated(config.rank, 'and gave up its current step')), times.stopMs).unref();
  };
  if (stopping.aborted) end();
  else stopping.addEventListener('abort', end, { once: true });
}

/** How a rank ends after a common last step: because it was asked to end itself, or because a peer was. */
function asked({ stopping, config }: Context, stop: Stop, step: number): Termination {
  if (stopping.aborted) return terminated(config.rank, `after step ${step}, with all ranks`).termination;
  const message = `rank ${stop.requestedBy} was asked to end, so all ranks ended after step ${step}`;
  return { class: 'peerLost', reason: 'PeerTerminated', message, step, blamedRank: stop.requestedBy };
}

/** Tells the group why this rank ends. If this rank only suffers from a peer's failure, returns the group's verdict instead. */
async function firstCause(
  error: unknown,
  group: Group | undefined,
  { config: { rank }, stopping }: Context,
  step: number,
): Promise<WorkerError> {
  const termination = terminationOf(error);
  const suffers = isSuffered(termination, rank);
  const cause = {
    class: termination.class,
    blamedRank: suffers ? termination.blamedRank : rank,
    message: termination.message,
  };
  const verdict = await group?.member.abort(cause, times.verdictMs);
  // A SIGTERM that arrived together with the group's message is handled first.
  await setImmediate();
  const said = suffers ? afterPeer(terminationOf(verdict ?? error), rank, stopping.aborted) : termination;
  return new WorkerError({ step, ...said }, { cause: error });
}
