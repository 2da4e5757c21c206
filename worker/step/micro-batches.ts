import { samplesOfRank } from '@hayate/crds/world-size.ts';
import { globalBatchSizeOf } from '../compile/build.ts';
import { type CountPlan, countsDependOnData } from '../compile/plan-counts.ts';
import { feedSpecs } from '../data/batch.ts';
import { streamCount } from '../data/files/order.ts';
import type { PreparedBatch } from '../data/queue.ts';
import type { DataShard, StepRange } from '../data/source.ts';
import type { HostData } from '../engine/tensor.ts';
import { ProgramError } from '../errors/program-error.ts';
import { batchFeeds } from '../graph/graph.ts';
import type { RunRequest } from './messages.ts';
import { readNow, type StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import { openLedger, type Weights } from './weights.ts';

type Feeds = readonly HostData[];

export interface MicroBatch {
  /**
   * The inputs of the graph: the data, the sample mask if batches are padded, and a scale for each counted loss term.
   */
  feeds: Feeds;
  /**
   * The loss that the pass computes, including its scale factor, equals `lossWeight` times the micro-batch's mean loss.
   * Undefined if the loss has several terms.
   */
  lossWeight?: number | undefined;
}

/** This rank's batch for one step, counted in advance. */
interface CountedBatch {
  /** `data` is undefined if the counts did not need it. It is then loaded when its pass begins. */
  microBatches: { data: Feeds | undefined; firstCount: number }[];
  /** For each loss term, the number of tokens or samples that the term counts in the whole batch. */
  counts: Float32Array;
}

/**
 * Supplies the inputs of each pass.
 *
 * A loss term such as the mean over tokens is computed as a sum, times a scale factor. The factor divides the sum by
 * the count of the global batch, so the result does not depend on how the batch is split over ranks and micro-batches.
 *
 * Each pass loads and counts one micro-batch of the next step, so that loading overlaps with computation. The last pass
 * starts the all-reduce of the counts before it sends its gradients, so that the counts do not queue behind those
 * gradients. See docs/design/engines-and-memory.md.
 */
export class MicroBatchSource {
  readonly shard: DataShard & StepRange & { globalBatchSize: number };
  readonly #request: RunRequest;
  readonly #trainer: { context: StepContext; weights: Weights };
  readonly #batches: AsyncIterator<PreparedBatch>;
  /** For each micro-batch of a step, a list that holds its sample mask. The lists are empty if nothing is padded. */
  readonly #masks: readonly Feeds[];
  readonly #countsNeedData: boolean;
  /** The one-based step that `#ahead` belongs to. */
  #aheadStep: number;
  #current: (CountedBatch & { scales: Feeds }) | undefined;
  #ahead: CountedBatch | undefined;

  constructor(request: RunRequest, trainer: { context: StepContext; weights: Weights }) {
    const { data, graph } = request.training;
    this.shard = shardOf(request);
    this.#request = request;
    this.#trainer = trainer;
    this.#batches = data.training(feedSpecs(graph), this.shard);
    this.#masks = sampleMasksOf(request, this.shard.globalBatchSize);
    this.#countsNeedData = countsDependOnData(request.training.counts?.graph);
    this.#aheadStep = request.state.step;
  }

  /** If the loss needs counts, call before each step. Waits until all ranks have counted the step's batch. */
  async beginStep(plan: CountPlan): Promise<void> {
    const isFirstStep = this.#ahead === undefined;
    if (isFirstStep) for (const index of this.#masks.keys()) await this.#countAhead(plan, index);
    const batch = this.#ahead!;
    // The optimizer divides the gradients by the passes of all ranks. The scale includes this factor to cancel the
    // division.
    const passes = this.#request.worldSize * this.#masks.length;
    const scales = Array.from(this.#globalCounts(batch), (count) => Float32Array.of(count === 0 ? 0 : passes / count));
    this.#current = { ...batch, scales };
  }

  /**
   * Returns the next micro-batch, whose zero-based position in its step is `index`. Its data is valid until the next
   * call.
   */
  async next(index: number): Promise<MicroBatch> {
    const { counts } = this.#request.training;
    if (counts !== undefined) await this.#countAhead(counts, index);
    const { microBatches, scales = [] } = this.#current ?? {};
    const { data = await this.#load(), firstCount = 0 } = microBatches?.[index] ?? {};
    return {
      feeds: [...data, ...this.#masks[index]!, ...scales],
      lossWeight: counts?.isSingleMean ? firstCount * scales[0]![0]! : undefined,
    };
  }

  /** Awaits the last all-reduce of counts. It cannot hang, because all ranks stop after the same step. */
  async close(): Promise<void> {
    if (this.#ahead !== undefined) this.#globalCounts(this.#ahead);
    await this.#batches.return?.();
  }

  async #load(): Promise<Feeds> {
    const { stalls } = this.#trainer.context.engine;
    // A prefetched batch arrives before the event loop's next turn. Only a later batch is timed, because timing costs a
    // CPU engine its head start.
    let isLate = false;
    const nextTurn = setImmediate(() => {
      isLate = true;
      stalls.begin();
    });
    try {
      return ((await this.#batches.next()).value as PreparedBatch).feeds;
    } finally {
      clearImmediate(nextTurn);
      if (isLate) stalls.end('data');
    }
  }

  /** Counts a micro-batch of the next step, if a step remains. After the last one, starts the counts' all-reduce. */
  async #countAhead(plan: CountPlan, index: number): Promise<void> {
    const { reducer, steps } = this.#request;
    if (index === 0) {
      this.#aheadStep += 1;
      this.#ahead = { microBatches: [], counts: new Float32Array(plan.terms) };
    }
    const batch = this.#ahead!;
    if (this.#aheadStep <= steps) {
      // The data is copied, because the loader reuses its buffers.
      const data = this.#countsNeedData ? (await this.#load()).map((feed) => feed.slice()) : undefined;
      const countedData = data ?? batchFeeds(plan.graph).map(() => new Float32Array());
      const ownCounts = this.#count(plan, [...countedData, ...this.#masks[index]!]);
      batch.microBatches.push({ data, firstCount: ownCounts[0]! });
      batch.counts = batch.counts.map((count, term) => count + ownCounts[term]!);
    }
    const isLast = index === this.#masks.length - 1;
    if (isLast && plan.bucket !== undefined) reducer.submitValues(plan.bucket.id, batch.counts);
  }

  #globalCounts({ counts }: CountedBatch): Float32Array {
    const { bucket } = this.#request.training.counts!;
    return bucket === undefined ? counts : this.#request.reducer.awaitValues(bucket.id);
  }

  #count({ graph, schedule }: CountPlan, feeds: Feeds): Float32Array {
    const { weights } = this.#trainer;
    // Counting must not poll the previous pass, because the trainer decides when that pass ended.
    const { afterEvent: _, ...context } = this.#trainer.context;
    const engine = this.#request.training.countEngine;
    const ledger = openLedger(engine, graph, weights);
    const { read } = trainStep(schedule, { ...context, engine, graph, ledger, reader: readNow(engine) }, feeds, 0);
    for (const { value } of graph.constants) ledger.release(value);
    const counts = read[0]?.data as Float32Array;
    const invalid = counts.find((count) => !Number.isFinite(count) || count < 0);
    if (invalid === undefined) return counts;
    const problem = `the count of the loss is ${invalid}; it must be finite and at least 0, so check the masks`;
    throw new ProgramError('badBatch', `the batch of step ${this.#aheadStep}: ${problem}`);
  }
}

function shardOf({ training, state, rank, worldSize, maxWorldSize, steps }: RunRequest) {
  const { request, data, microBatchSize } = training;
  const { batchSize, seed } = request;
  const globalBatchSize = globalBatchSizeOf(request, worldSize);
  const range = { startStep: state.step, startSample: state.samples ?? 0, steps };
  const dataStreams = data.isSharded ? streamCount(state, maxWorldSize ?? worldSize) : undefined;
  return { rank, worldSize, batchSize, microBatchSize, globalBatchSize, seed, dataStreams, ...range };
}

/** A sample mask is 1 for a real sample and 0 for padding. */
function sampleMasksOf({ training, rank }: RunRequest, globalBatchSize: number): Feeds[] {
  const { graph, request, strategy, microBatchSize } = training;
  const isPadded = graph.feeds.some(({ part }) => part === 'sampleMask');
  const realSamples = samplesOfRank(globalBatchSize, request.batchSize, rank);
  const maskOf = (index: number) =>
    Float32Array.from({ length: microBatchSize }, (_, at) => Number(index * microBatchSize + at < realSamples));
  return Array.from({ length: strategy.microBatches }, (_, index) => (isPadded ? [maskOf(index)] : []));
}
