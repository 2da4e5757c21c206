import { setImmediate as turn } from 'node:timers/promises';
import { nodeBytes, type Training } from '../compile/build.ts';
import { type EvaluationPlan, planEvaluation } from '../compile/plan-evaluation.ts';
import { wantedBy } from '../data/batch.ts';
import type { PreparedBatch } from '../data/queue.ts';
import type { Measure } from '../membership/generated/control.ts';
import { ProgramError } from '../program/program-error.ts';
import { readNow } from './readers.ts';
import type { StepContext } from './step-context.ts';
import { trainStep } from './train-step.ts';
import { openLedger, type Weights } from './weights.ts';

export interface EvaluatorOptions {
  training: Training;
  /** The plan for batches of the training's size. */
  measuring: EvaluationPlan;
  weights: Weights;
  /** What the training's own steps work on. */
  on: StepContext;
  worldSize: number;
  /** Monotonic milliseconds. */
  clock: () => number;
  warn: (message: string) => void;
}

/** After this time a warning says that validation samples still come. */
const longMs = 60_000;

/** A pass over this rank's part of the validation samples. */
interface Pass {
  chunks: AsyncIterator<PreparedBatch, unknown>;
  next: IteratorResult<PreparedBatch, unknown>;
}

/** Measures how good the model is for validation samples, as often as it is asked to. */
export class Evaluator {
  readonly #options: EvaluatorOptions;
  /** By samples of a batch. */
  readonly #planned: Map<number, EvaluationPlan>;
  /** A pass whose first samples have been read. */
  #begun: Pass | undefined;

  constructor(options: EvaluatorOptions) {
    this.#options = options;
    this.#planned = new Map([[options.training.request.batchSize, options.measuring]]);
  }

  /** Reads the first validation samples, so that an error in them is thrown before the training. */
  async begin(): Promise<void> {
    this.#begun = await this.#read();
    if (this.#options.on.rank > 0 || this.#begun.next.done !== true) return;
    throw new ProgramError('badBatch', 'validation.data has no samples; return some, or leave validation out');
  }

  /**
   * Measures this rank's part of the samples with the current weights. Call it when no sums are on their way. It
   * changes nothing that the training uses. Returns undefined if `isStopped` returns true before the end.
   */
  async measure(isStopped: () => boolean): Promise<Measure[] | undefined> {
    const { clock, warn } = this.#options;
    const startedMs = clock();
    const pass = this.#begun ?? (await this.#read());
    this.#begun = undefined;
    const totals = new Map<string, Measure>();
    let opened: Opened | undefined;
    let count = 0;
    let isLong = false;
    try {
      for (let { next } = pass; next.done !== true; next = await pass.chunks.next()) {
        const { samples, feeds } = next.value;
        if (opened?.samples !== samples) {
          opened?.close();
          opened = undefined; // closed only once, also if the next cannot be planned
          opened = this.#open(samples, await this.#plannedFor(samples));
        }
        const { planned, on } = opened;
        const { read } = trainStep(planned.stream, on, feeds, 0);
        addTo(totals, planned.names, read[0]?.data as Float32Array);
        count += samples;
        if (!isLong && clock() - startedMs > longMs) {
          isLong = true;
          warn(
            `${count} validation samples were measured in ${longMs / 1000} s, and more follow; validation.data must end`,
          );
        }
        await turn(); // lets a request to stop come in
        if (isStopped()) return undefined;
      }
    } finally {
      opened?.close();
      await pass.chunks.return?.();
    }
    return isStopped() ? undefined : [...totals.values()];
  }

  async close(): Promise<void> {
    await this.#begun?.chunks.return?.();
  }

  async #read(): Promise<Pass> {
    const { training, measuring, on, worldSize } = this.#options;
    const { seed, batchSize } = training.request;
    const chunks = training.data.validationData(wantedBy(measuring.graph), {
      rank: on.rank,
      worldSize,
      batchSize,
      seed,
    });
    return { chunks, next: await chunks.next() };
  }

  /** The graph uses the weights of the training, also those that are not trained. */
  #open(samples: number, planned: EvaluationPlan): Opened {
    const { graph, shared } = planned;
    const { on, weights } = this.#options;
    const { engine } = on;
    const own = graph.constants.filter(({ value }) => !shared.has(value));
    const ledger = openLedger(engine, { ...graph, constants: own }, weights);
    for (const [value, other] of shared) ledger.hold(value, on.ledger.handleOf(other));
    const close = () => own.forEach(({ value }) => ledger.release(value));
    return { samples, planned, on: { ...on, graph, ledger, reader: readNow(engine) }, close };
  }

  async #plannedFor(samples: number): Promise<EvaluationPlan> {
    const known = this.#planned.get(samples);
    if (known !== undefined) return known;
    const { training } = this.#options;
    const { request, data } = training;
    const { engine } = request;
    const batch = data.example?.isElement === true ? {} : { samples: request.batchSize };
    const example = data.example && { ...data.example, ...batch, isElement: true };
    const planned = await planEvaluation(
      { ...request, batchSize: samples, example },
      training,
      (graph) => nodeBytes(engine, graph),
      (node, shapes) => engine.convolutions?.algorithms(node, shapes) ?? [],
    );
    engine.trim?.();
    this.#planned.set(samples, planned);
    return planned;
  }
}

interface Opened {
  samples: number;
  planned: EvaluationPlan;
  on: StepContext;
  close: () => void;
}

const advice = 'check validation.data for NaN, and a metric of your own for a division by 0';

/** `numbers` are sum and count of each metric. Throws {@link ProgramError} where one is not finite. */
function addTo(totals: Map<string, Measure>, names: readonly string[], numbers: Float32Array): void {
  names.forEach((name, at) => {
    const before = totals.get(name) ?? { sum: 0, count: 0 };
    const [sum, count] = numbers.subarray(2 * at) as unknown as [number, number];
    if (!Number.isFinite(sum))
      throw new ProgramError('badBatch', `${name} on validation samples is NaN or infinite; ${advice}`);
    totals.set(name, { name, sum: before.sum + sum, count: before.count + count });
  });
}
