/** `npm run bench -- train --world-size N`: trains with N processes, with or without all-reduce. */
import { availableParallelism } from 'node:os';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { mergeConstants } from '../../../worker/communication/calibrate.ts';
import { planAllReduce } from '../../../worker/communication/schedule/plan.ts';
import type { AllReducePlan, LinkConstants } from '../../../worker/communication/types.ts';
import type { EngineSettings } from '../../../worker/engine/engine.ts';
import type { ProgramSource } from '../../../worker/program/load.ts';
import { gpuOf } from '../../../worker/rank/processes/gpu.ts';
import type { BuiltRank, ComputeOverrides, ToRank, TrainedRank } from '../rank-messages.ts';
import { RankError, type RankPlacement, type RankProcess, startRanks } from '../ranks.ts';

export interface DistributedOptions extends EngineSettings, ComputeOverrides {
  source: ProgramSource;
  parameters: unknown;
  /** Before parsing, which each rank does itself. */
  rawParameters: unknown;
  /** Batch size of one rank. */
  batchSize: number;
  seed: number;
  budgetBytes?: number | undefined;
  /** Defaults to `None`. */
  sharding?: WorkerConfig['memory']['sharding'];
  worldSize: number;
  channels: number;
  engine: 'wasm' | 'xla';
  gradientPrecision?: 'float32' | 'bfloat16';
  quantization?: WorkerConfig['communication']['quantization'];
  steps: number;
  warmupSteps: number;
  /** All ranks use the first GPU. */
  isGpuShared: boolean;
  /** Emulated nodes, over which the ranks are spread evenly. By default, all ranks are on this one. */
  nodes?: readonly RankPlacement[];
  /** Of a node's link, as `communication.bandwidth`. */
  bitsPerSecond?: number;
  order?: AllReducePlan['order'];
  /** Tries both orders, as a job without `communication.order` does. */
  hasTrial?: boolean;
  /** Called after calibration, just before the first step. */
  onConnected?: () => void;
}

export interface DistributedResult {
  predictedPeakBytes: number;
  sharding: BuiltRank['sharding'];
  parameters: number;
  operations: BuiltRank['operations'];
  plan: AllReducePlan;
  constants: LinkConstants;
  ranks: readonly TrainedRank[];
}

const timeoutSeconds = 120;

/** Trains with one process per rank. Throws RangeError if a rank has no engine or no GPU. */
export async function trainDistributed(
  options: DistributedOptions,
  env: NodeJS.ProcessEnv,
): Promise<DistributedResult> {
  const [measured] = await trainGroups(options, [options.worldSize], env);
  return measured as DistributedResult;
}

/** Trains in `count` concurrent processes without communication. Throws like {@link trainDistributed}. */
export function trainIndependent(
  options: DistributedOptions,
  count: number,
  env: NodeJS.ProcessEnv,
): Promise<DistributedResult[]> {
  return trainGroups(
    options,
    Array.from({ length: count }, () => 1),
    env,
  );
}

/** Trains one process group per entry of `sizes`. The groups start together once all have compiled. */
async function trainGroups(
  options: DistributedOptions,
  sizes: readonly number[],
  env: NodeJS.ProcessEnv,
): Promise<DistributedResult[]> {
  const script = new URL('./train-rank.ts', import.meta.url);
  const processes = sizes.reduce((sum, size) => sum + size, 0);
  const groups: { ranks: readonly RankProcess[]; options: DistributedOptions }[] = [];
  try {
    for (const worldSize of sizes) {
      const before = groups.flatMap(({ ranks }) => ranks).length;
      const nodeOf = (rank: number) => Math.floor((rank * (options.nodes?.length ?? 1)) / worldSize);
      const envOf = (rank: number) => ({
        ...rankEnvironment({ ...options, worldSize: processes }, before + rank, env, availableParallelism()),
        ...(options.nodes && { NCCL_HOSTID: `node${nodeOf(rank)}` }),
      });
      const placements = options.nodes && Array.from({ length: worldSize }, (_, rank) => options.nodes![nodeOf(rank)]!);
      const ranks = await startRanks({
        worldSize,
        ranksPerHost: ranksPerHostOf({ ...options, worldSize }),
        channels: options.channels,
        timeoutMs: 1000 * timeoutSeconds,
        script,
        envOf,
        ...(placements && { placements }),
      });
      groups.push({ ranks, options: { ...options, worldSize } });
    }
    const built = await Promise.all(groups.map((group, at) => build(group.ranks, group.options, at === 0)));
    options.onConnected?.();
    // First steps differ by seconds, and no all-reduce aligns independent processes.
    const independent = groups.flatMap(({ ranks }, at) =>
      ranks.length === 1 ? [{ rank: ranks[0]!, ...built[at]! }] : [],
    );
    const { warmupSteps, steps } = options;
    await Promise.all(
      independent.map(({ rank, plan, constants }) =>
        rank.request({ kind: 'warm-up', plan, constants, warmupSteps, steps }, 'warm'),
      ),
    );
    return await Promise.all(groups.map(({ ranks }, at) => trainOn(ranks, built[at] as BuiltGroup)));
  } catch (error) {
    if (!(error instanceof RankError) || error.code !== 'EngineMissing') throw error;
    const each =
      options.device === 'gpu' && !options.isGpuShared
        ? '; --world-size needs one GPU per rank, or add --share-gpu'
        : '';
    throw new RangeError(`--engine ${options.engine}: ${error.message}${each}`, { cause: error });
  } finally {
    await Promise.all(groups.flatMap(({ ranks }) => ranks.map((rank) => rank.kill())));
  }
}

const ranksPerHostOf = ({ worldSize, nodes }: DistributedOptions) => worldSize / (nodes?.length ?? 1);

type BuiltGroup = Omit<DistributedResult, 'ranks'>;

async function build(
  ranks: readonly RankProcess[],
  options: DistributedOptions,
  isFirst: boolean,
): Promise<BuiltGroup> {
  const { engine, device, precision, deterministic = false, isBatchResident, worldSize } = options;
  const { fixed, microBatchSize, optimizer } = options;
  const settings = { device, precision, deterministic };
  const built = await Promise.all(
    ranks.map((rank, r) =>
      rank.request(
        {
          kind: 'build',
          config: configOf(options, r),
          engine,
          settings,
          overrides: { isBatchResident, fixed, microBatchSize, optimizer },
          compiles: isFirst && r === 0,
        },
        'built',
      ),
    ),
  );
  const { uniqueId, built: first } = built[0]!;
  const connect: ToRank =
    uniqueId === undefined
      ? { kind: 'calibrate' }
      : { kind: 'connect-gpus', uniqueId, timeoutMs: 1000 * timeoutSeconds };
  const connected = await Promise.all(ranks.map((rank) => rank.request(connect, 'constants')));
  if (built.some((each) => each.built.planHash !== first.planHash)) {
    throw new Error('the ranks compiled different step plans');
  }
  const constants = { ...connected[0]!.constants, ...mergeConstants(connected.map((each) => each.constants)) };
  const { buckets, awaitsAll, predictedPeakBytes, sharding, parameters, operations } = first;
  const ranksPerHost = ranksPerHostOf(options);
  const schedule = { algorithm: communication.algorithm, order: options.order ?? communication.order, deterministic };
  const plan = planAllReduce({
    buckets,
    awaitsAll,
    worldSize,
    ranksPerHost,
    constants,
    ...schedule,
    hasTrial: options.hasTrial === true,
    device,
  });
  return { plan, constants, predictedPeakBytes, sharding, parameters, operations };
}

async function trainOn(ranks: readonly RankProcess[], built: BuiltGroup): Promise<DistributedResult> {
  const trained = await Promise.all(
    ranks.map((rank) => rank.request({ kind: 'train', plan: built.plan, constants: built.constants }, 'trained')),
  );
  await Promise.all(ranks.map((rank) => rank.request({ kind: 'close' }, 'closed')));
  return { ...built, ranks: trained.map(({ result }) => result) };
}

/**
 * Returns a rank's environment. Rank r gets the r-th visible GPU, or the first if the GPU is shared. CPU cores are
 * divided evenly among the ranks.
 */
export function rankEnvironment(
  { device, worldSize, isGpuShared }: Pick<DistributedOptions, 'device' | 'worldSize' | 'isGpuShared'>,
  rank: number,
  env: NodeJS.ProcessEnv,
  cores: number,
): NodeJS.ProcessEnv {
  const threads = env['PJRT_NPROC'] ?? String(Math.max(1, Math.floor(cores / worldSize)));
  return {
    ...env,
    PJRT_NPROC: threads,
    ...(device === 'gpu' && { CUDA_VISIBLE_DEVICES: gpuOf(isGpuShared ? 0 : rank, env) ?? '' }),
  };
}

const communication = {
  order: 'Priority',
  algorithm: 'Auto',
  transport: 'Auto',
  port: 29_600,
  heartbeatTimeoutSeconds: 30,
  timeoutSeconds,
} as const;

const precisionNames = { float32: 'Float32', tf32: 'TF32', bfloat16: 'BFloat16' } as const;

/** A worker configuration. Only the fields that the compute thread reads are meaningful. */
function configOf(options: DistributedOptions, rank: number): WorkerConfig {
  const { source, rawParameters, batchSize, seed, worldSize, device, precision, steps, warmupSteps } = options;
  return {
    job: { uid: 'bench', namespace: 'default', name: 'bench', attempt: 1 },
    rank,
    worldSize,
    processesPerWorker: ranksPerHostOf(options),
    peers: [],
    device,
    training: {
      program: source,
      parameters: rawParameters as WorkerConfig['training']['parameters'],
      globalBatchSize: worldSize * batchSize,
      // The last step is untimed because it also applies its own update. Independent processes run until stopped.
      steps: worldSize === 1 ? 2 ** 31 - 1 : warmupSteps + steps + 1,
      seed,
      precision: precisionNames[precision],
    },
    communication: {
      ...communication,
      ...(options.bitsPerSecond && { bandwidth: `${Math.round(options.bitsPerSecond / 1e6)}Mbit/s` }),
      gradientPrecision: precisionNames[options.gradientPrecision ?? 'float32'],
      quantization: options.quantization,
    },
    memory: {
      ...(options.budgetBytes && { budget: `${options.budgetBytes / 1024}Ki` }),
      recycling: true,
      sharding: options.sharding ?? 'None',
    },
    checkpoint: { everySteps: 2 ** 31 - 1, everySeconds: 1800, keep: 1, directory: 'checkpoints' },
    startupSeconds: timeoutSeconds,
  };
}
