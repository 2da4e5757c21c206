import type { Bucket } from '../../communication/types.ts';
import { formatBytes } from '../../format.ts';
import type { Graph } from '../../graph/graph.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import type { PlannedSharding } from '../planned-sharding.ts';

interface CostInputs {
  optimizer: OptimizerOptions;
  graph: Graph;
  buckets: readonly Bucket[];
  sharding: PlannedSharding;
  /** The extra peak memory that is needed because weight updates must wait for the global gradient norm. */
  extraBytes: number;
}

export function optimizerCosts({ optimizer, graph, buckets, sharding, extraBytes }: CostInputs): string[] {
  const { clip = {} } = optimizer;
  const costs: string[] = [];
  const isSingleRank = buckets.length === 0;
  if (sharding.kind !== 'None') return [describeSharding(sharding, buckets)];
  if ('globalNorm' in clip) {
    const wait = isSingleRank
      ? 'all gradients are kept until the end of a step'
      : 'no weight is updated until all gradients are reduced, so the next step waits for the last of them';
    costs.push(`clip.globalNorm: ${wait}${extraBytes > 0 ? `: ${formatBytes(extraBytes)} more at the peak` : ''}`);
  }
  const split = new Set(
    buckets.flatMap(({ parts }) => parts.flatMap(({ first, variable }) => (first > 0 ? variable : []))),
  );
  if ('norm' in clip && split.size > 0) {
    const names = graph.variables.flatMap(({ index, name }) => (split.has(index) ? name : []));
    costs.push(`clip.norm: ${names.join(', ')} can be updated only after all its parts are reduced`);
  }
  return costs;
}

function describeSharding(sharding: PlannedSharding, buckets: readonly Bucket[]): string {
  const { kind, shards } = sharding;
  const state = `the weights and the optimizer state are sharded over ${shards} ranks`;
  return `${kind} sharding: ${state}, and ${describeWorkingCopy(sharding)}${describeCrossing(sharding, buckets)}`;
}

function describeWorkingCopy({ kind, frozenShards }: PlannedSharding): string {
  if (frozenShards === 1) return 'each rank keeps a working copy';
  return kind === 'Hybrid' ? 'each pod keeps a working copy' : 'weights are all-gathered for each use';
}

function describeCrossing({ kind, quantizedBits }: PlannedSharding, buckets: readonly Bucket[]): string {
  if (quantizedBits !== undefined)
    return `; gradients and updates cross the network in ${quantizedBits} bits once per update, and each pod keeps float32 master weights`;
  const crossing = buckets.filter(({ level, phase }) => level === 'betweenPods' && phase === 'reduce-scatter');
  if (crossing.length === 0) return '';
  const precision = crossing.some(({ elementBytes }) => elementBytes === 2) ? 'bfloat16' : 'float32';
  const when = kind === 'Full' ? 'in every micro-batch' : 'once per update';
  return `; ${precision} gradients and the weights cross the network ${when}`;
}
