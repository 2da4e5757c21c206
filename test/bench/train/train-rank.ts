/** Process entry point for one training rank. It uses a worker's channels and compute thread, but no rendezvous. */
import { digestState } from '../../../worker/checkpoint/digest.ts';
import type { Channels } from '../../../worker/communication/channels.ts';
import type { BuildSummary } from '../../../worker/compile/summary.ts';
import { defaultCacheDirectory, openDirectoryStore } from '../../../worker/engine/xla/executable-cache.ts';
import { ComputeLink } from '../../../worker/rank/compute-link.ts';
import { FirstFailure } from '../../../worker/rank/first-failure.ts';
import type { StepDone } from '../../../worker/step/messages.ts';
import { runRank } from '../rank-main.ts';
import type { FromRank, RankCommand, TrainedRank } from '../rank-messages.ts';

type Command<K extends RankCommand['kind']> = Extract<RankCommand, { kind: K }>;

const failure = new FirstFailure();
const done: { step: StepDone; endedMs: number }[] = [];
let compute: ComputeLink | undefined;
let built: BuildSummary | undefined;

// Close only after all ranks have finished: closing an NCCL communicator aborts the peers' all-reduces.
process.once('disconnect', () => void compute?.close());

await runRank(async (command, channels) => {
  switch (command.kind) {
    case 'build':
      return failure.race(build(command));
    case 'connect-gpus':
      return failure.race(connectGpus(command));
    case 'train':
      return failure.race(train(command, channels));
    case 'steps':
    case 'emulate':
    case 'time':
    case 'get-unique-id':
    default:
      throw new Error(`the training benchmark does not support the ${command.kind} command`);
  }
});

async function build({ config, engine, settings, isBatchResident }: Command<'build'>): Promise<FromRank> {
  const entry = isBatchResident
    ? new URL('./train-rank-resident.ts', import.meta.url)
    : new URL('./train-rank-thread.ts', import.meta.url);
  compute = new ComputeLink(entry, {
    store: openDirectoryStore(defaultCacheDirectory(process.env), console.error),
    onReport: (report) => {
      if (report.kind === 'warning') console.error(report.message);
      if (report.kind !== 'step') return;
      done.push({ step: report, endedMs: performance.now() });
      if (report.warning !== undefined) console.error(report.warning);
    },
    onFailure: failure.fail,
  });
  built = await compute.build(config, engine, settings);
  const { buckets, planHash, predictedPeakBytes, choices, device } = built;
  const planned = { planHash, predictedPeakBytes, choices };
  return { kind: 'built', buckets, planned, uniqueId: device?.uniqueId };
}

async function connectGpus({ uniqueId, timeoutMs }: Command<'connect-gpus'>): Promise<FromRank> {
  if (compute === undefined) throw new Error('connect-gpus must follow build');
  const { constants } = await compute.connect(uniqueId, timeoutMs);
  return { kind: 'constants', constants };
}

async function train({ plan }: Command<'train'>, channels: Channels): Promise<FromRank> {
  if (compute === undefined || built === undefined) throw new Error('train must follow build');
  channels.onFailure(failure.fail);
  const { state, loss, measuredPeakBytes } = await compute.train(
    built.initial,
    built.device === undefined ? { kind: 'host', shared: await channels.open(plan) } : { kind: 'device', plan },
  );
  const result: TrainedRank = {
    seconds: done.map(({ step }) => step.seconds),
    exposedSeconds: done.map(({ step }) => step.exposedSeconds),
    endedMs: done.map(({ endedMs }) => endedMs),
    loss,
    weightsDigest: (await digestState(state)).weights,
    measuredPeakBytes,
    allocatorPeakBytes: done.at(-1)?.step.deviceMemory?.peak ?? null,
    processPeakBytes: 1024 * process.resourceUsage().maxRSS,
  };
  return { kind: 'trained', result };
}
