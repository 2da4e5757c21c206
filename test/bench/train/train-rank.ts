/** Process entry point for one training rank. It uses a worker's channels and compute thread, but no rendezvous. */
import { setTimeout } from 'node:timers/promises';
import { setEnvironmentData } from 'node:worker_threads';
import { digestWeights } from '../../../worker/checkpoint/digest.ts';
import { allocateState } from '../../../worker/checkpoint/state-buffer.ts';
import type { Channels } from '../../../worker/communication/channels.ts';
import type { BuildSummary } from '../../../worker/compile/summary.ts';
import { FirstFailure } from '../../../worker/rank/attempt.ts';
import { ComputeLink, type Finished, type StepEvent } from '../../../worker/rank/compute/link.ts';
import type { StepDone } from '../../../worker/step/messages.ts';
import { runRank } from '../rank-main.ts';
import type { FromRank, RankCommand, TrainedRank } from '../rank-messages.ts';
import { openBenchStore } from './compilation.ts';

type Command<K extends RankCommand['kind']> = Extract<RankCommand, { kind: K }>;

const failure = new FirstFailure();
const done: { step: StepDone; reportedMs: number }[] = [];
const recorded: TrainedRank['recorded'] = [];
let trial: TrainedRank['trial'];
let compute: ComputeLink | undefined;
let built: BuildSummary | undefined;
let warm: (Command<'warm-up'> & { finished: Promise<Finished> }) | undefined;

// Close only after all ranks have finished: closing an NCCL communicator aborts the peers' all-reduces.
process.once('disconnect', () => void compute?.close());

await runRank(async (command, channels) => {
  switch (command.kind) {
    case 'build':
      return failure.race(build(command));
    case 'connect-gpus':
      return failure.race(connectGpus(command));
    case 'warm-up':
      return failure.race(warmUp(command, channels));
    case 'train':
      return failure.race(train(command, channels));
    case 'steps':
    case 'emulate':
    case 'time':
    default:
      throw new Error(`the training benchmark does not support the ${command.kind} command`);
  }
});

async function build({ config, engine, settings, overrides, compiles }: Command<'build'>): Promise<FromRank> {
  setEnvironmentData('overrides', overrides);
  compute = new ComputeLink(new URL('./train-rank-thread.ts', import.meta.url), {
    executables: openBenchStore(compiles ? 0 : 600_000),
    onNotice: (notice) => notice.kind === 'warning' && console.error(notice.message),
    onFailure: failure.fail,
  });
  built = await compute.build({ config, engine, settings, engineWarnings: [] });
  const { buckets, awaitsAll, planHash, predictedPeakBytes, device, sharding, parameters, operations } = built;
  return {
    kind: 'built',
    built: {
      buckets,
      awaitsAll,
      planHash,
      predictedPeakBytes,
      sharding,
      parameters,
      operations,
      ...(device && { device }),
    },
    uniqueId: device?.uniqueId,
  };
}

async function connectGpus({ uniqueId, timeoutMs }: Command<'connect-gpus'>): Promise<FromRank> {
  if (compute === undefined) throw new Error('connect-gpus must follow build');
  const { constants } = await compute.connect(uniqueId, timeoutMs);
  return { kind: 'constants', constants };
}

async function start({ plan, constants }: Command<'train' | 'warm-up'>, channels: Channels): Promise<Finished> {
  if (compute === undefined || built === undefined) throw new Error('train must follow build');
  channels.onFailure(failure.fail);
  const state = allocateState(built.layout);
  await compute.initialize({ state });
  return compute.train(
    state,
    built.device === undefined
      ? { kind: 'host', shared: await channels.open(plan) }
      : { kind: 'device', plan, constants },
    { onEvent },
  );
}

function onEvent(event: StepEvent): void {
  if (event.kind === 'recorded') recorded.push(event.recorded);
  if (event.kind === 'orderChosen') trial = event.trial;
  if (event.kind !== 'step') return;
  done.push({ step: event, reportedMs: performance.now() });
  if (event.warning !== undefined) console.error(event.warning);
}

async function warmUp(command: Command<'warm-up'>, channels: Channels): Promise<FromRank> {
  warm = { ...command, finished: start(command, channels) };
  while (done.length < command.warmupSteps) await setTimeout(10);
  return { kind: 'warm' };
}

async function train(command: Command<'train'>, channels: Channels): Promise<FromRank> {
  if (warm !== undefined) {
    // The extra steps keep the hardware loaded until all processes have finished their timed steps.
    compute?.stop(done.length + warm.steps + warm.warmupSteps + 1);
    done.splice(0, done.length - warm.warmupSteps);
  }
  const { state, loss, measuredPeakBytes } = await (warm?.finished ?? start(command, channels));
  const result: TrainedRank = {
    seconds: done.map(({ step }) => step.seconds),
    exposedSeconds: done.map(({ step }) => step.exposedSeconds),
    endedMs: endTimesMs(),
    recorded,
    trial,
    loss,
    // Shards have no replica to compare with.
    weightsDigest: await digestWeights({ ...state, tensors: state.tensors.filter(({ shard }) => shard === undefined) }),
    measuredPeakBytes,
    allocatorPeakBytes: done.at(-1)?.step.deviceMemory?.peak ?? null,
    processPeakBytes: 1024 * process.resourceUsage().maxRSS,
  };
  return { kind: 'trained', result };
}

/** A step may be reported only once the next one has ended, so its end also follows from the next one's duration. */
function endTimesMs(): number[] {
  const times = done.map(({ reportedMs }) => reportedMs);
  for (let at = times.length - 1; at > 0; at--)
    times[at - 1] = Math.min(times[at - 1]!, times[at]! - 1000 * done[at]!.step.seconds);
  return times;
}
