import type { CountPlan } from '../compile/plan-counts.ts';
import type { PreparedBatch } from '../data/queue.ts';
import type { HostData } from '../engine/tensor.ts';
import { ProgramError } from '../errors/program-error.ts';
import type { RunRequest } from './messages.ts';
import { readNow } from './readers.ts';
import type { StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import { openLedger, type Weights } from './weights.ts';

type Feeds = readonly HostData[];

export interface ScaledBatch {
  /** The batch's tensors, followed by one scale factor per loss term. */
  feeds: Feeds;
  /**
   * The loss that the step computes, including its scale factor, equals `lossWeight` times the batch's mean loss.
   * Undefined if the loss has several terms.
   */
  lossWeight?: number | undefined;
}

/**
 * This rank's batches for one optimizer update. `counts` has one entry per loss term: the total number of tokens or
 * samples that the term counts in these batches.
 */
interface Window {
  batches: { feeds: Feeds; firstCount: number }[];
  counts: Float32Array;
}

/**
 * Adds one scale factor per loss term to each batch. The factor turns the term's sum into a mean, by dividing the sum
 * by a count such as the number of tokens. The count is summed over all ranks and over one window. A window consists of
 * all batches of one optimizer update.
 *
 * The counts of a window are all-reduced during the previous window, so that they never queue behind gradients. From
 * the first step until {@link close}, exactly one all-reduce of counts is in flight. See
 * docs/design/engines-and-memory.md.
 */
export class LossScales {
  readonly #plan: CountPlan;
  readonly #request: RunRequest;
  readonly #trainer: { context: StepContext; weights: Weights };
  readonly #load: () => Promise<PreparedBatch['feeds']>;
  /** The one-based step of the last batch that was loaded. */
  #loadedStep: number;
  /** The remaining batches of the current window, with their scales. */
  #ready: ScaledBatch[] = [];
  #ahead: Window | undefined;

  constructor(
    plan: CountPlan,
    request: RunRequest,
    trainer: { context: StepContext; weights: Weights },
    load: () => Promise<PreparedBatch['feeds']>,
  ) {
    this.#plan = plan;
    this.#request = request;
    this.#trainer = trainer;
    this.#load = load;
    this.#loadedStep = request.state.step;
  }

  async next(): Promise<ScaledBatch> {
    if (this.#ready.length === 0) {
      const window = this.#ahead ?? (await this.#submitWindow());
      // The optimizer divides the gradients by `microBatches`. The scale includes this factor to cancel the division.
      const microBatches = this.#request.worldSize * window.batches.length;
      const scales = Array.from(this.#globalCounts(window), (count) =>
        Float32Array.of(count === 0 ? 0 : microBatches / count),
      );
      this.#ready = window.batches.map(({ feeds, firstCount }) => ({
        feeds: [...feeds, ...scales],
        lossWeight: this.#plan.isSingleMean ? firstCount * scales[0]![0]! : undefined,
      }));
      this.#ahead = await this.#submitWindow();
    }
    return this.#ready.shift()!;
  }

  /** Awaits the last all-reduce of counts. It cannot hang, because all ranks stop after the same step. */
  close(): void {
    if (this.#ahead !== undefined) this.#globalCounts(this.#ahead);
  }

  /** Loads the batches of the next optimizer update, if any remain, and starts the all-reduce of their counts. */
  async #submitWindow(): Promise<Window> {
    const { reducer } = this.#request;
    const lastStep = this.#trainer.weights.schedule.windowEnd(this.#loadedStep);
    const batches: Window['batches'] = [];
    let counts = new Float32Array(this.#plan.terms);
    while (this.#loadedStep < lastStep) {
      const feeds = (await this.#load()).map((feed) => feed.slice()); // the loader reuses its buffers
      this.#loadedStep += 1;
      const batchCounts = this.#count(feeds);
      batches.push({ feeds, firstCount: batchCounts[0]! });
      counts = counts.map((count, term) => count + (batchCounts[term] as number));
    }
    if (this.#plan.bucket !== undefined) reducer.submitCounts(this.#plan.bucket.id, counts);
    return { batches, counts };
  }

  #globalCounts({ counts }: Window): Float32Array {
    const { bucket } = this.#plan;
    return bucket === undefined ? counts : this.#request.reducer.awaitCounts(bucket.id);
  }

  #count(feeds: Feeds): Float32Array {
    const { graph, schedule } = this.#plan;
    const { context, weights } = this.#trainer;
    const engine = this.#request.training.countEngine;
    const ledger = openLedger(engine, graph, weights);
    const { read } = trainStep(schedule, { ...context, engine, graph, ledger, reader: readNow(engine) }, feeds, 0);
    for (const { value } of graph.constants) ledger.release(value);
    const counts = read[0]?.data as Float32Array;
    const invalid = counts.find((count) => !Number.isFinite(count) || count < 0);
    if (invalid === undefined) return counts;
    const problem = `the count of the loss is ${invalid}; it must be finite and at least 0, so check the masks`;
    throw new ProgramError('badBatch', `the batch of step ${this.#loadedStep}: ${problem}`);
  }
}
