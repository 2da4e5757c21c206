import type { Bucket } from '../communication/types.ts';
import { batchFeeds, dependentsOf, type Graph, packsRows } from '../graph/graph.ts';
import type { Schedule } from '../memory/event.ts';
import { planStep } from '../memory/plan.ts';
import { outputBytes } from './plan-target.ts';

/** Computes the denominator of each loss term, such as the number of unmasked tokens, from a micro-batch alone. */
export interface CountPlan {
  /** The graph's only output holds one count per loss term. */
  graph: Graph;
  schedule: Schedule;
  terms: number;
  /** Whether the loss is a single sum divided by its count, with no other terms. */
  isSingleMean: boolean;
  /**
   * The communication bucket that sums the counts over all ranks. Its id is the next id after the ids of the gradient
   * buckets. Undefined if there is only one rank. If passes pack rows, a flag for each pass that a step may have
   * follows the counts. A rank sets the flags of the passes that it needs.
   */
  bucket: Bucket | undefined;
}

/**
 * Whether the ranks need a step's data to agree on the step: for the number of passes that pack its rows, or for a
 * count such as that of its tokens. Counts that depend only on which samples are padding are known without the data.
 */
export function isLoadedAhead(step: Graph, counts: Graph | undefined): boolean {
  if (packsRows(step)) return true;
  return counts !== undefined && dependentsOf(counts.nodes, batchFeeds(counts)).has(counts.outputs[0]!);
}

/** @param maxPasses the most passes of a step if their number varies, and otherwise 0 */
export function planCounts(
  graph: Graph,
  gradients: readonly Bucket[],
  isSingleMean: boolean,
  maxPasses = 0,
): CountPlan {
  const { steady } = planStep({
    graph,
    nodeBytes: outputBytes(graph),
    buckets: [],
    optimizerSlots: 0,
    recycling: true,
  });
  const terms = graph.values[graph.outputs[0] as number]?.shape[0] as number;
  const bucket =
    gradients.length === 0
      ? undefined
      : { id: gradients.length, layer: 1, elements: terms + maxPasses, parts: [], holdsCounts: true };
  return { graph, schedule: steady, terms, isSingleMean, bucket };
}

/**
 * Returns a communication bucket with one element. The ranks all-reduce this bucket to count how many of them saw a
 * non-finite value, and so agree on whether to skip the training step. See step-skipper.ts.
 */
export function planSkipVote(earlier: readonly Bucket[]): Bucket {
  return { id: earlier.length, layer: 1, elements: 1, parts: [], holdsCounts: true };
}

export function allBuckets({
  buckets,
  counts,
  skipVote,
}: {
  buckets: readonly Bucket[];
  counts: CountPlan | undefined;
  skipVote?: Bucket | undefined;
}): readonly Bucket[] {
  return [...buckets, counts?.bucket, skipVote].filter((bucket) => bucket !== undefined);
}
