import type { ShardingKind } from '@hayate/crds/memory.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { slotNamesOf } from '../../engine/updates.ts';
import { ConfigurationError } from '../../errors/program-error.ts';
import type { Graph } from '../../graph/graph.ts';
import { blocksPerSegment } from '../../graph/partition.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import { rowCountOf } from '../chunks/chunk-rows.ts';
import { headCountOf, queryBlockCountOf } from '../chunks/split-attention.ts';
import type { StepOptions } from '../plan-step.ts';
import type { PlanTarget } from '../plan-target.ts';
import { workingShards } from '../planned-sharding.ts';
import { maxRecomputationLevel } from '../recomputation/select.ts';
import { isFp8Projection } from '../rewrites/fp8-matmuls.ts';
import { shardableWeights } from '../segments/all-gathers.ts';
import { defaultForwardSegments } from '../segments/outline.ts';
import type { ShardingOption } from './sharding-search.ts';

/** Constraints on the search for a memory-saving strategy. The search varies only the options that are not set. */
export interface SearchOptions extends Omit<StepOptions, 'sharding' | 'microBatches'> {
  /** Defaults to `Auto`. */
  sharding?: ShardingKind | 'Auto' | undefined;
  /** The number of chunks that the output head and the loss are split into, to save memory. */
  lossChunks?: number | undefined;
}

/**
 * Each chunk of the loss is compiled, so the loss gets more than `usual` chunks only if each still has `minRows` rows.
 * The search tries at most `max`.
 */
const lossChunkLimits = { usual: 32, minRows: 1024, max: 256 };
/** Smaller chunks of rows would spend their time on reading the weights. */
const minChunkRows = 128;
const maxRowChunks = 256;
/** The levels of recomputation across segments, in sixteenths. */
const replayLevels = Array.from({ length: 17 }, (_, at) => at / 16);
export const maxForwardSegments = 64;
/**
 * With sharding, the forward pass is split into at least this many segments. A rank holds the unsharded weights and
 * gradients of a few segments at a time, so sharding saves memory only if segments are small.
 */
const minShardedSegments = 16;
/**
 * The search also tries longer forward segments, up to this multiple of the default length. It skips a length that
 * would leave fewer than `minCoarsenedSegments` segments.
 */
const maxCoarsening = 4;
const minCoarsenedSegments = 8;
/** The search skips a micro-batch size if its padding would add more than this fraction to a rank's batch. */
const maxPaddingShare = 0.15;
/** The shares of the layers that may keep a second copy of their FP8 weights, starting with the fastest. */
const eighths = [8, 7, 6, 5, 4, 3, 2, 1, 0].map((count) => count / 8);

/** Throws ConfigurationError if the requested sharding cannot work. */
export function checkSharding({ sharding = 'Auto' }: SearchOptions, { compiler }: PlanTarget): void {
  if (compiler === undefined && sharding !== 'Auto' && sharding !== 'None')
    throw needsXla(`memory.sharding: ${sharding}`);
}

export function needsXla(setting: string): ConfigurationError {
  const advice =
    'run `hayate install cpu` or `hayate install gpu` (Linux x64), use a worker image that has XLA, or omit the setting';
  return new ConfigurationError([`${setting} needs the XLA engine; ${advice}`], 'needsXla');
}

export function shardingOptions(
  options: SearchOptions,
  model: { graph: Graph; optimizer: OptimizerOptions; microBatches: readonly number[]; samples: number },
  target: PlanTarget,
): ShardingOption[] {
  const { graph, optimizer, microBatches } = model;
  const { ranks } = options;
  const elements = (ids: readonly { value: number }[]) =>
    ids.reduce((sum, { value }) => sum + elementsOf(graph.values[value]!.shape), 0);
  const trainedBytes = 4 * elements(graph.variables.filter(({ kind }) => kind === 'trained'));
  const frozenElements = elements(graph.constants.filter(({ weight }) => weight !== undefined));
  const hasPeers = options.singleRank !== true && (ranks?.worldSize ?? 1) > 1;
  const segments = defaultForwardSegments(graph, target.compiler?.settings.device ?? 'cpu', hasPeers);
  const shardings = hasPeers && target.compiler ? allowedShardings(options, graph) : ['None' as const];
  const gainsFromCopies = options.multipliesFp8 && !options.onlyEvaluates && graph.nodes.some(isFp8Projection);
  const rowsOfSample = rowCountOf(graph) / model.samples;
  const maxLossChunks = Math.max(
    lossChunkLimits.usual,
    Math.min(lossChunkLimits.max, rowsOfSample / lossChunkLimits.minRows),
  );
  return shardings.map((sharding) => {
    const shards = sharding === 'None' ? 1 : ranks!.worldSize;
    const copyShards = workingShards(sharding, ranks);
    const fewestSegments = sharding === 'None' ? segments : Math.max(segments, minShardedSegments);
    return {
      space: {
        sharding: [sharding],
        recomputation: unlessFixed(options.recomputation, [...Array(maxRecomputationLevel + 1).keys()]),
        forwardSegments: unlessFixed(options.forwardSegments, segmentCounts(graph, fewestSegments)),
        lossChunks: unlessFixed(options.lossChunks, doubling(1, maxLossChunks)),
        ...lastResortsOf(options, graph, target),
        microBatches,
        regathered: copyShards > 1 ? unlessFixed(options.regathered, [0, 0.5, 1]) : [0],
        // A job that shards its frozen weights is short of memory, and gathers only one copy of them.
        transposedCopies: copyShards > 1 ? [0] : unlessFixed(options.transposedCopies, gainsFromCopies ? eighths : [0]),
      },
      // A lower bound, which counts two bytes for each frozen parameter.
      stateBytes: ((1 + slotNamesOf(optimizer).length) * trainedBytes) / shards + (2 * frozenElements) / copyShards,
    };
  });
}

/** The values of the fields that last-resorts.ts changes. These work on segments, so they need XLA. */
function lastResortsOf(options: SearchOptions, graph: Graph, { compiler }: PlanTarget) {
  const { rowChunks, headGroups, queryBlocks, replay } = options;
  if (compiler === undefined) return { rowChunks: [1], headGroups: [1], queryBlocks: [1], replay: [0] };
  const heads = headCountOf(graph);
  const blocks = queryBlockCountOf(graph);
  return {
    rowChunks: unlessFixed(rowChunks, [1, ...doubling(2, Math.min(maxRowChunks, rowCountOf(graph) / minChunkRows))]),
    headGroups: unlessFixed(headGroups, [...doubling(1, heads - 1), Math.max(1, heads)]),
    queryBlocks: unlessFixed(queryBlocks, blocks === undefined ? [1] : [1, blocks, 4 * blocks]),
    replay: unlessFixed(replay, replayLevels),
  };
}

function unlessFixed<T>(fixed: T | undefined, values: T[]): T[] {
  return fixed === undefined ? values : [fixed];
}

/**
 * Lists the numbers of micro-batches that the search tries for a rank's batch. The size of a micro-batch starts at
 * `maxSize`, and is halved until it is one sample.
 */
export function microBatchCounts(batchSize: number, maxSize: number): number[] {
  const counts = [Math.ceil(batchSize / maxSize)];
  for (let size = maxSize; size > 1; ) {
    size = Math.ceil(size / 2);
    const count = Math.ceil(batchSize / size);
    if (count * size <= (1 + maxPaddingShare) * batchSize) counts.push(count);
  }
  return counts;
}

function doubling(first: number, max: number): number[] {
  return first > max ? [] : [first, ...doubling(2 * first, max)];
}

/** Lists the numbers of forward segments that the search tries, starting with the fastest choice. */
function segmentCounts({ repeats }: Graph, fastest: number): number[] {
  if (repeats === undefined) return doubling(fastest, maxForwardSegments);
  const stride = blocksPerSegment(repeats, fastest);
  const countOf = (blocks: number) => Math.max(1, Math.round((repeats.blocks * repeats.count) / blocks));
  const fewer = doubling(2 * stride, maxCoarsening * stride).map(countOf);
  return [...doubling(1, stride).reverse().map(countOf), ...fewer.filter((count) => count >= minCoarsenedSegments)];
}

function allowedShardings({ sharding = 'Auto', ranks, quantizedBits }: SearchOptions, graph: Graph): ShardingKind[] {
  const { worldSize = 1, ranksPerPod = 1 } = ranks ?? {};
  if (sharding !== 'Auto') return [sharding];
  // If no weight can be sharded, turn sharding off. Turning it on would not even save network traffic, because a step
  // with sharding all-gathers the updates of unsharded weights in float32.
  if (shardableWeights(graph, true).size === 0) return ['None'];
  const hasTwoLevels = ranksPerPod > 1 && ranksPerPod < worldSize;
  const withWorkingCopy: ShardingKind[] = hasTwoLevels ? ['Optimizer', 'Hybrid'] : ['Optimizer'];
  if (quantizedBits !== undefined) return withWorkingCopy;
  return ['None', ...withWorkingCopy, 'Full'];
}
