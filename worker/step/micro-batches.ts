import { globalBatchSizeOf } from '../compile/build.ts';
import { type CountPlan, countsDependOnData } from '../compile/plan-counts.ts';
import { feedSpecs } from '../data/batch.ts';
import type { PreparedBatch } from '../data/queue.ts';
import { streamCount } from '../data/shards/order.ts';
import type { DataShard, StepRange } from '../data/source.ts';
import type { HostData } from '../engine/tensor.ts';
import { ProgramError } from '../errors/program-error.ts';
import { batchFeeds } from '../graph/graph.ts';
import { DataStallDetector } from './data-stall.ts';
import type { RunRequest } from './messages.ts';
import { readNow } from './readers.ts';
import type { StepContext } from './step-context.ts';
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
  startedMs: number;
  /** Time spent waiting for the data. */
  dataSeconds: number;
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
 * The counts of a step are all-reduced during the previous step, so that they never queue behind gradients. From the
 * first step until {@link close}, exactly one all-reduce of counts is in flight. See docs/design/engines-and-memory.md.
 */
export class MicroBatchSource {
  readonly shard: DataShard & StepRange & { globalBatchSize: number };
  readonly #request: RunRequest;
  readonly #trainer: { context: StepContext; weights: Weights };
  readonly #batches: AsyncIterator<PreparedBatch>;
  /** For each micro-batch of a step, a list that holds its sample mask. The lists are empty if nothing is padded. */
  readonly #masks: readonly Feeds[];
  readonly #stalls = new DataStallDetector();
  #dataMs = 0;
  /** The number of steps whose batches have been counted. */
  #countedSteps: number;
  #current: (CountedBatch & { scales: Feeds }) | undefined;
  #ahead: CountedBatch | undefined;

  constructor(request: RunRequest, trainer: { context: StepContext; weights: Weights }) {
    const { data, graph } = request.training;
    this.shard = shardOf(request);
    this.#request = request;
    this.#trainer = trainer;
    this.#batches = data.training(feedSpecs(graph), this.shard);
    this.#masks = sampleMasksOf(request, this.shard.globalBatchSize);
    this.#countedSteps = request.state.step;
  }

  /**
   * Returns the next micro-batch, whose zero-based position in its step is `index`. Its data is valid until the next
   * call.
   */
  async next(index: number): Promise<MicroBatch> {
    const { clock, post, training } = this.#request;
    const startedMs = clock();
    this.#dataMs = 0;
    if (training.counts !== undefined && index === 0) await this.#beginStep(training.counts);
    const { microBatches, scales = [] } = this.#current ?? {};
    const { data = await this.#load(), firstCount = 0 } = microBatches?.[index] ?? {};
    const warning = this.#stalls.ready(startedMs, startedMs + this.#dataMs);
    if (warning !== undefined) post({ kind: 'warning', message: warning });
    return {
      feeds: [...data, ...this.#masks[index]!, ...scales],
      lossWeight: training.counts?.isSingleMean ? firstCount * scales[0]![0]! : undefined,
      startedMs,
      dataSeconds: this.#dataMs / 1000,
    };
  }

  /** Awaits the last all-reduce of counts. It cannot hang, because all ranks stop after the same step. */
  async close(): Promise<void> {
    if (this.#ahead !== undefined) this.#globalCounts(this.#ahead);
    await this.#batches.return?.();
  }

  async #load(): Promise<Feeds> {
    const { clock } = this.#request;
    const startedMs = clock();
    const { feeds } = (await this.#batches.next()).value as PreparedBatch;
    this.#dataMs += clock() - startedMs;
    return feeds;
  }

  async #beginStep(plan: CountPlan): Promise<void> {
    const batch = this.#ahead ?? (await this.#countNextBatch(plan));
    // The optimizer divides the gradients by the passes of all ranks. The scale includes this factor to cancel the
    // division.
    const passes = this.#request.worldSize * this.#masks.length;
    const scales = Array.from(this.#globalCounts(batch), (count) => Float32Array.of(count === 0 ? 0 : passes / count));
    this.#current = { ...batch, scales };
    this.#ahead = await this.#countNextBatch(plan);
  }

  /** Counts the batch of the next step, if any remains, and starts the all-reduce of the counts. */
  async #countNextBatch(plan: CountPlan): Promise<CountedBatch> {
    const { reducer, steps } = this.#request;
    const needsData = countsDependOnData(plan.graph);
    const unusedData = batchFeeds(plan.graph).map(() => new Float32Array());
    const microBatches: CountedBatch['microBatches'] = [];
    let counts = new Float32Array(plan.terms);
    this.#countedSteps += 1;
    for (const mask of this.#countedSteps <= steps ? this.#masks : []) {
      // The data is copied, because the loader reuses its buffers.
      const data = needsData ? (await this.#load()).map((feed) => feed.slice()) : undefined;
      const ownCounts = this.#count(plan, [...(data ?? unusedData), ...mask]);
      microBatches.push({ data, firstCount: ownCounts[0]! });
      counts = counts.map((count, term) => count + ownCounts[term]!);
    }
    if (plan.bucket !== undefined) reducer.submitValues(plan.bucket.id, counts);
    return { microBatches, counts };
  }

  #globalCounts({ counts }: CountedBatch): Float32Array {
    const { bucket } = this.#request.training.counts!;
    return bucket === undefined ? counts : this.#request.reducer.awaitValues(bucket.id);
  }

  #count({ graph, schedule }: CountPlan, feeds: Feeds): Float32Array {
    const { context, weights } = this.#trainer;
    const engine = this.#request.training.countEngine;
    const ledger = openLedger(engine, graph, weights);
    const { read } = trainStep(schedule, { ...context, engine, graph, ledger, reader: readNow(engine) }, feeds, 0);
    for (const { value } of graph.constants) ledger.release(value);
    const counts = read[0]?.data as Float32Array;
    const invalid = counts.find((count) => !Number.isFinite(count) || count < 0);
    if (invalid === undefined) return counts;
    const problem = `the count of the loss is ${invalid}; it must be finite and at least 0, so check the masks`;
    throw new ProgramError('badBatch', `the batch of step ${this.#countedSteps}: ${problem}`);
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
  const realSamples = Math.min(request.batchSize, globalBatchSize - rank * request.batchSize);
  const maskOf = (index: number) =>
    Float32Array.from({ length: microBatchSize }, (_, at) => Number(index * microBatchSize + at < realSamples));
  return Array.from({ length: strategy.microBatches }, (_, index) => (isPadded ? [maskOf(index)] : []));
}
