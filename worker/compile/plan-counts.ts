import type { Bucket } from '../communication/types.ts';
import { batchFeeds, dependentsOf, type Graph } from '../graph/graph.ts';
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
   * buckets. Undefined if there is only one rank.
   */
  bucket: Bucket | undefined;
}

/**
 * Whether the counts depend on the data, as a number of tokens does. If the counts depend only on which samples are
 * padding, they are known before the batch is loaded.
 */
export function countsDependOnData(graph: Graph | undefined): boolean {
  return graph !== undefined && dependentsOf(graph.nodes, batchFeeds(graph)).has(graph.outputs[0]!);
}

export function planCounts(graph: Graph, gradients: readonly Bucket[], isSingleMean: boolean): CountPlan {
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
      : { id: gradients.length, layer: 1, elements: terms, parts: [], holdsCounts: true };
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
