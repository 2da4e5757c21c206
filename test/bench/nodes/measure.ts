/** Runs in namespaces of its own; see ../network.ts. */
import type { ShardingKind } from '@hayate/crds/memory.ts';
import { busBytes } from '../../../worker/communication/schedule/cost.ts';
import { predictUpdate } from '../../../worker/communication/schedule/predict-step.ts';
import { withMeasuredTimes } from '../../../worker/communication/timeline/recorded-step.ts';
import { firstRecordedStep } from '../../../worker/step/recordings.ts';
import { median } from '../document.ts';
import { buildNetwork, firstNodeSentBytes, reserveNetworkCore, shapeLinks } from '../network.ts';
import { onSharedGpu } from '../shared-gpu.ts';
import { type DistributedOptions, trainDistributed, trainIndependent } from '../train/distributed.ts';
import { summarizeRanks } from '../train/distributed-summary.ts';
import { type Configuration, PyTorchGroup } from './pytorch.ts';

interface Case {
  nodes: number;
  ranksPerNode: number;
  ratio: number;
}

export interface Settings {
  model: string;
  training: Pick<
    DistributedOptions,
    'device' | 'precision' | 'source' | 'rawParameters' | 'parameters' | 'batchSize' | 'seed'
  >;
  cases: readonly Case[];
  /** Overrides the ratios of the cases. */
  bitsPerSecond: number | undefined;
  variants: readonly ('fifo' | ShardingKind)[];
  sharding: ShardingKind | 'Auto';
  gradients: 'float32' | 'bfloat16';
  quantization: DistributedOptions['quantization'];
  accumulation: number;
  clip: number;
  peers: readonly Exclude<Configuration['strategy'], 'alone'>[];
  runs: number;
  bucketsMiB: readonly number[];
  steps: number;
  python: string;
  hasNetworkCore: boolean;
}

type Variant = Settings['sharding'] | 'fifo';
type HayateRun = Awaited<ReturnType<typeof measureHayate>>;

export interface Result extends Case {
  bitsPerSecond: number;
  hayate: HayateRun[];
  /** One entry per round of runs, for Hayate's first variant. The list is empty without the variant `fifo`. */
  speedupsOverFifo: { measured: number; predicted: number }[];
  pytorch: (Configuration & { seconds: number })[];
  /** Of Hayate's first variant to PyTorch's fastest configuration that communicates. */
  timeRatio?: number;
}

/** With several buckets, the PowerSGD hook launches its collectives in no fixed order, and Gloo's ranks deadlock. */
const singleBucketMiB = 4096;

process.once('disconnect', () => process.exit());

const settings = JSON.parse(process.argv[2]!) as Settings;
const { cases, training, steps, accumulation, gradients, runs } = settings;
const worldSize = cases[0]!.nodes * cases[0]!.ranksPerNode;
if (settings.hasNetworkCore) reserveNetworkCore();
const network = buildNetwork(worldSize, { bitsPerSecond: 1e11 });
// The prediction needs a recorded step, and the one after it. GPUs plan their launch order in the first six steps.
const warmupSteps = Math.max(training.device === 'gpu' ? 8 : 3, firstRecordedStep + 2 - steps);
const options: DistributedOptions = {
  ...training,
  engine: 'xla',
  worldSize,
  channels: cases.some(({ nodes, ranksPerNode }) => nodes > 1 && ranksPerNode > 1) ? 2 : 1,
  batchSize: accumulation * training.batchSize,
  microBatchSize: training.batchSize,
  steps,
  warmupSteps,
  optimizer: settings.clip > 0 ? { clip: { globalNorm: settings.clip } } : {},
  isBatchResident: true,
  isGpuShared: training.device === 'gpu',
};
process.send!(await (options.isGpuShared ? onSharedGpu(worldSize, process.env, measure) : measure(process.env)));

async function measure(env: NodeJS.ProcessEnv): Promise<Result[]> {
  const independent = settings.bitsPerSecond === undefined ? await trainIndependent(options, worldSize, env) : [];
  const computeSeconds = Math.max(0, ...independent.map((each) => summarizeRanks(each, options).windowSeconds));
  const results: Result[] = [];
  for (const each of cases) {
    const bitsPerSecond =
      settings.bitsPerSecond ??
      (8 * busBytes(4 * independent[0]!.parameters, worldSize)) / ((each.ratio * computeSeconds) / accumulation);
    shapeLinks(each.nodes, { bitsPerSecond });
    const result: Result = { ...each, bitsPerSecond, hayate: [], pytorch: [], speedupsOverFifo: [] };
    const runsOf = new Map<Variant, HayateRun[]>();
    // The variants alternate, so that a drift in the machine's speed affects all of them alike.
    for (let round = 0; round < runs; round++) {
      for (const variant of new Set([settings.sharding, ...settings.variants])) {
        // The run of Auto has measured its choice.
        if (variant === runsOf.get('Auto')?.[0]?.sharding) continue;
        const run = await measureHayate(variant, result, computeSeconds, env);
        runsOf.set(variant, [...(runsOf.get(variant) ?? []), run]);
        console.error(JSON.stringify({ ...each, bitsPerSecond, ...run }));
      }
    }
    for (const all of runsOf.values()) result.hayate.push(all.toSorted((a, b) => a.seconds - b.seconds)[runs >> 1]!);
    result.speedupsOverFifo = (runsOf.get('fifo') ?? []).map((fifo, round) => {
      const scheduled = runsOf.get(settings.sharding)![round]!;
      return {
        measured: fifo.seconds / scheduled.seconds,
        predicted: fifo.predictedSeconds / scheduled.predictedSeconds,
      };
    });
    results.push(result);
  }
  // Only one framework at a time fits into the GPU's memory.
  for (const [nodes, sameNodes] of settings.peers.length === 0 ? [] : Map.groupBy(results, (result) => result.nodes)) {
    await using group = new PyTorchGroup(settings, network.slice(0, nodes), worldSize, env);
    for (const result of sameNodes) await measurePyTorch(group, result);
  }
  return results;
}

/** On a CPU without bfloat16 instructions, PyTorch is faster in float32, so it may use either precision. */
async function measurePyTorch(group: PyTorchGroup, result: Result): Promise<void> {
  const { nodes, ranksPerNode, pytorch } = result;
  shapeLinks(nodes, result);
  const add = async (configuration: Configuration, count = runs) => {
    const all: number[] = [];
    for (let run = 0; run < count; run++) all.push(await group.measure(configuration));
    pytorch.push({ ...configuration, seconds: median(all) });
    console.error(JSON.stringify({ ...configuration, runs: all }));
  };
  const precisions = new Set([training.precision, ...(training.device === 'cpu' ? (['float32'] as const) : [])]);
  for (const precision of precisions) await add({ strategy: 'alone', precision, gradients, nodes }, 1);
  const { precision } = pytorch.toSorted((a, b) => a.seconds - b.seconds)[0]!;
  for (const strategy of settings.peers) {
    const common = { strategy, precision, gradients, nodes };
    if (strategy === 'DDP') for (const bucketMiB of settings.bucketsMiB) await add({ ...common, bucketMiB });
    else if (strategy === 'PowerSGD') await add({ ...common, bucketMiB: singleBucketMiB });
    else if (strategy === 'FSDP2' || (nodes > 1 && ranksPerNode > 1)) await add(common);
  }
  const exact = pytorch.filter(({ strategy }) => strategy !== 'alone' && strategy !== 'PowerSGD');
  const best = Math.min(...exact.map(({ seconds }) => seconds));
  if (best < Infinity) result.timeRatio = result.hayate[0]!.seconds / best;
}

async function measureHayate(
  variant: Variant,
  { nodes, bitsPerSecond }: Case & { bitsPerSecond: number },
  computeSeconds: number,
  env: NodeJS.ProcessEnv,
) {
  let bytesBefore = 0;
  const run = await trainDistributed(
    {
      ...options,
      nodes: network.slice(0, nodes),
      order: variant === 'fifo' ? 'FIFO' : 'Priority',
      sharding: variant === 'fifo' ? 'None' : variant,
      gradientPrecision: gradients,
      quantization: settings.quantization,
      bitsPerSecond,
      onConnected: () => (bytesBefore = firstNodeSentBytes()),
    },
    env,
  );
  const { windowSeconds, identical } = summarizeRanks(run, options);
  if (!identical) throw new Error('the ranks ended with different weights');
  const { recorded } = run.ranks[0]!;
  if (recorded.length === 0) throw new Error('no step was recorded, so nothing can be predicted');
  const updates = run.ranks[0]!.seconds.length;
  return {
    variant,
    sharding: run.sharding,
    computeSeconds,
    seconds: windowSeconds,
    /** From the link's calibration and the recorded times of segments, but not of waits. */
    predictedSeconds: predictUpdate(withMeasuredTimes(run.operations, recorded), run.plan, run.constants).seconds,
    /** Per update. It includes packet headers, and a sharded job's first all-gather. */
    bytesPerWeight: (firstNodeSentBytes() - bytesBefore) / updates / run.parameters,
  };
}
