import { samplesOfRank } from '@hayate/crds/world-size.ts';
import { globalBatchSizeOf } from '../compile/build.ts';
import { type CountPlan, isLoadedAhead } from '../compile/plan-counts.ts';
import { feedSpecs } from '../data/batch.ts';
import { streamCount } from '../data/files/order.ts';
import type { PreparedBatch } from '../data/queue.ts';
import type { DataShard, StepRange } from '../data/source.ts';
import type { HostData } from '../engine/tensor.ts';
import { ProgramError } from '../errors/program-error.ts';
import { batchFeeds } from '../graph/graph.ts';
import type { RunRequest } from './messages.ts';
import { maxPassesOf, passesOf, sampleMasksOf } from './passes.ts';
import { readNow, type StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import { openLedger, type Weights } from './weights.ts';

type Feeds = readonly HostData[];

export interface PassInputs {
  /**
   * The inputs of the graph: the data, the sample mask if batches are padded, the layout of packed rows, and a scale
   * for each counted loss term.
   */
  feeds: Feeds;
  /**
   * The loss of a micro-batch's passes, including its scale factor, equals the sum of their `lossWeight` times the
   * micro-batch's mean loss. Undefined if the loss has several terms.
   */
  lossWeight?: number | undefined;
  /** The number of the step's micro-batches that are complete after this pass. */
  microBatchesDone: number;
}

interface CountedPass {
  /** Undefined if neither the counts nor the packing needed the data. It is then loaded when the pass begins. */
  data: Feeds | undefined;
  /** The inputs between the data and the scales. */
  layout: Feeds;
  firstCount: number;
  microBatchesDone: number;
}

/** This rank's batch for one step, counted in advance. */
interface CountedBatch {
  passes: CountedPass[];
  /** For each loss term, the number of tokens or samples that the term counts in the whole batch. */
  counts: Float32Array;
}

/**
 * Supplies the inputs of each pass.
 *
 * A loss term such as the mean over tokens is computed as a sum, times a scale factor. The factor divides the sum by
 * the count of the global batch, so the result does not depend on how the batch is split over ranks and micro-batches.
 *
 * Each pass loads and counts one micro-batch of the next step, so that loading overlaps with computation. The pass that
 * counts the last one starts the all-reduce of the counts, so that they do not queue behind the step's gradients.
 *
 * If passes pack rows, that all-reduce also tells how many passes the other ranks need. All ranks run the largest
 * number, because each pass may have collectives. See docs/design/engines-and-memory.md.
 */
export class MicroBatchSource {
  readonly shard: DataShard & StepRange & { globalBatchSize: number };
  readonly #request: RunRequest;
  readonly #trainer: { context: StepContext; weights: Weights };
  readonly #batches: AsyncIterator<PreparedBatch>;
  /** For each micro-batch of a step, the number of its samples that are not padding. */
  readonly #samples: readonly number[];
  readonly #loadsAhead: boolean;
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
    this.#samples = samplesOfMicroBatches(request, this.shard.globalBatchSize);
    this.#loadsAhead = isLoadedAhead(graph, request.training.counts?.graph);
    this.#aheadStep = request.state.step;
  }

  /** The most passes that a step can have. */
  get maxPasses(): number {
    return this.#samples.length * maxPassesOf(this.#request.training.graph);
  }

  /** The passes of the step that has begun. */
  get passes(): number {
    return this.#current?.passes.length ?? this.#samples.length;
  }

  /** If the loss needs counts, call before each step. Waits until all ranks have counted the step's batch. */
  async beginStep(plan: CountPlan): Promise<void> {
    const isFirstStep = this.#ahead === undefined;
    if (isFirstStep) for (const index of this.#samples.keys()) await this.#countAhead(plan, index);
    const batch = this.#ahead!;
    const sums = this.#globalCounts(batch);
    // The optimizer divides the gradients by the micro-batches of all ranks. The scale includes this factor to cancel
    // the division.
    const divisor = this.#request.worldSize * this.#samples.length;
    const scaleOf = (count: number) => Float32Array.of(count === 0 ? 0 : divisor / count);
    const mostPasses = sums.subarray(plan.terms).findLastIndex((ranks) => ranks > 0) + 1;
    const passes = [...batch.passes];
    while (passes.length < mostPasses) {
      const last = passes.at(-1)!;
      const [empty] = passesOf(this.#request.training.graph, { data: last.data, samples: 0 });
      passes.push({ ...last, layout: empty!.layout, firstCount: 0 });
    }
    this.#current = { ...batch, passes, scales: Array.from(sums.subarray(0, plan.terms), scaleOf) };
  }

  /**
   * Returns the inputs of the next pass, whose zero-based position in its step is `index`. They are valid until the
   * next call.
   */
  async next(index: number): Promise<PassInputs> {
    const { counts, graph } = this.#request.training;
    if (counts === undefined) {
      const masks = sampleMasksOf(graph, this.#samples[index]!);
      return { feeds: [...(await this.#load()), ...masks], microBatchesDone: index + 1 };
    }
    if (index < this.#samples.length) await this.#countAhead(counts, index);
    const { passes, scales } = this.#current!;
    const { data = await this.#load(), layout, firstCount, microBatchesDone } = passes[index]!;
    return {
      feeds: [...data, ...layout, ...scales],
      microBatchesDone,
      lossWeight: counts.isSingleMean ? firstCount * scales[0]![0]! : undefined,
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
    const { reducer, steps, training } = this.#request;
    if (index === 0) {
      this.#aheadStep += 1;
      this.#ahead = { passes: [], counts: new Float32Array(plan.terms) };
    }
    const batch = this.#ahead!;
    if (this.#aheadStep <= steps) {
      // The data is copied, because the loader reuses its buffers.
      const data = this.#loadsAhead ? (await this.#load()).map((feed) => feed.slice()) : undefined;
      const countedData = data ?? batchFeeds(plan.graph).map(() => new Float32Array());
      const samples = this.#samples[index]!;
      const ownCounts = this.#count(plan, [...countedData, ...sampleMasksOf(training.graph, samples)]);
      const passes = passesOf(training.graph, { data, samples });
      for (const [at, { layout }] of passes.entries()) {
        const ends = at === passes.length - 1;
        batch.passes.push({
          data,
          layout,
          firstCount: ends ? ownCounts[0]! : 0,
          microBatchesDone: index + Number(ends),
        });
      }
      batch.counts = batch.counts.map((count, term) => count + ownCounts[term]!);
    }
    const isLast = index === this.#samples.length - 1;
    if (!isLast || plan.bucket === undefined) return;
    const values = new Float32Array(plan.bucket.elements).fill(1, plan.terms, plan.terms + batch.passes.length);
    values.set(batch.counts);
    reducer.submitValues(plan.bucket.id, values);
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

function samplesOfMicroBatches({ training, rank }: RunRequest, globalBatchSize: number): number[] {
  const { request, strategy, microBatchSize } = training;
  const realSamples = samplesOfRank(globalBatchSize, request.batchSize, rank);
  const samplesOf = (index: number) => Math.max(0, Math.min(microBatchSize, realSamples - index * microBatchSize));
  return Array.from({ length: strategy.microBatches }, (_, index) => samplesOf(index));
}
