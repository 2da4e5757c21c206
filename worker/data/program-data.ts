import { generator } from '../engine/random.ts';
import type { Example } from '../graph/example.ts';
import type { Batch, DataContext, Dataset, IterableDataset, TrainingProgram } from '../program/define.ts';
import { ProgramError, threw } from '../program/program-error.ts';
import { withTf } from '../program/with-tf.ts';
import { batchesOf, feedsOf, type Wanted } from './batch.ts';
import { elementsOf, isTfDataset } from './elements.ts';
import type { PreparedBatch } from './queue.ts';
import { batchesOfRows, perSample, repeated, rowsOf, shuffled, wantedOf } from './rows.ts';
import { batchesOfSamples, batchOfSamples, datasetSize, isSamples } from './samples.ts';
import type { DataSource, Place, Span } from './source.ts';

type Context = Omit<DataContext<unknown>, 'tf'>;
type BatchesToDo = AsyncGenerator<Batch, void, undefined>;

/** Size of the buffer in which samples of a dataset are shuffled. */
const maxShuffled = 10_000;
const maxShuffledBytes = 64 << 20;

/** Reads a program's data on the calling thread. */
export class ProgramData implements DataSource {
  readonly example: Example | undefined;
  readonly samples: number | undefined;
  readonly #program: TrainingProgram;
  readonly #context: Context;
  readonly #made: Dataset;
  /** The batches that `open` has begun to read, for the first call of `training`. */
  #opened: { first: Batch; rest: BatchesToDo } | undefined;
  /** What validation.data returned, if it can be read several times. */
  #validationData: Dataset | undefined;

  private constructor(
    program: TrainingProgram,
    context: Context,
    made: Dataset,
    example?: Example,
    rest?: BatchesToDo,
  ) {
    this.#program = program;
    this.#context = context;
    this.#made = made;
    this.example = example;
    this.samples = datasetSize(made);
    this.#opened = example && rest && { first: example, rest };
  }

  /** Calls the program's `data` and reads the first batch, which decides the inputs of the graph. */
  static async open(program: TrainingProgram, context: Context): Promise<ProgramData> {
    const made = await callData(program, context);
    if (isTfDataset(made)) {
      const elements = elementsOf(made);
      const first = await elements.next().catch(rethrown('data'));
      await elements.return();
      const example = first.done === true ? undefined : { ...first.value, isElement: true };
      return new ProgramData(program, context, made, example);
    }
    const batches = batchesOfMade(made, context);
    const first = await batches.next();
    return new ProgramData(program, context, made, first.value ?? undefined, batches);
  }

  async *training(wanted: readonly Wanted[], place: Place & Span): AsyncGenerator<PreparedBatch, void, undefined> {
    const { startStep, steps, batchSize } = place;
    if (isTfDataset(this.#made)) {
      const batches = this.#ofDataset(wanted, place);
      for (let step = startStep; step < steps; step++) yield (await batches.next()).value as PreparedBatch;
      return;
    }
    const batches = await this.#from(place);
    for (let step = startStep; step < steps; step++) {
      const next = await batches.next();
      if (next.done === true) {
        const problem = `data of the training program ended before step ${step + 1}; it must yield without end`;
        throw new ProgramError('badBatch', problem);
      }
      yield { samples: batchSize, feeds: feedsOf(wanted, next.value, `the batch of step ${step + 1}`) };
    }
    await batches.return();
  }

  async *validationData(wanted: readonly Wanted[], place: Place): AsyncGenerator<PreparedBatch, void, undefined> {
    const part = 'validation.data';
    const { parameters, seed } = this.#context;
    const { rank, worldSize, batchSize } = place;
    try {
      const made = this.#validationData ?? (await this.#program.validation?.data(withTf({ parameters, seed })));
      if (made === undefined) return;
      if (isSamples(made) || isTfDataset(made) || Array.isArray(made)) this.#validationData = made;
      if (isSamples(made)) {
        for (let first = rank * batchSize; first < made.numSamples; first += worldSize * batchSize) {
          const samples = Math.min(batchSize, made.numSamples - first);
          const batch = await batchOfSamples(
            made,
            Array.from({ length: samples }, (_, at) => first + at),
            { seed, first },
          );
          yield { samples, feeds: feedsOf(wantedOf(wanted, samples), batch, `validation samples from ${first} on`) };
        }
        return;
      }
      const batches = isTfDataset(made) ? elementsOf(made) : batchesOf(part, () => made);
      yield* batchesOfRows(rowsOf(batches, wanted, 'validation batch'), wanted, place);
    } catch (error) {
      throw threw(part, error);
    }
  }

  /** The batches from a step on. Goes on with those that `open` has begun, if they are for the same rank and step. */
  async #from(place: Place & Span): Promise<BatchesToDo> {
    const opened = this.#opened;
    this.#opened = undefined;
    const { rank, worldSize, startStep } = this.#context;
    if (opened && rank === place.rank && worldSize === place.worldSize && startStep === place.startStep)
      return resumed(opened.first, opened.rest);
    await opened?.rest.return();
    const context = { ...this.#context, ...place };
    return batchesOfMade(isSamples(this.#made) ? this.#made : await callData(this.#program, context), context);
  }

  /**
   * Batches of a dataset, pass after pass. Single samples are shuffled. If the dataset has batches, the program has
   * decided their order.
   */
  async *#ofDataset(wanted: readonly Wanted[], place: Place & Span): AsyncGenerator<PreparedBatch, void, undefined> {
    const dataset = this.#made as Parameters<typeof elementsOf>[0];
    const { example } = this;
    const bytes = wanted.reduce((sum, each) => sum + 4 * perSample(each), 0);
    const held = Math.min(maxShuffled, Math.floor(maxShuffledBytes / bytes));
    const passOf = (pass: number) => {
      const rows = rowsOf(elementsOf(dataset), wanted, 'element');
      return isOneSample(example, wanted) ? shuffled(rows, held, generator(place.seed, pass)) : rows;
    };
    const first = place.startStep * place.worldSize * place.batchSize;
    try {
      yield* batchesOfRows(repeated(passOf, first), wanted, place);
    } catch (error) {
      throw threw('data', error);
    }
  }
}

function isOneSample(example: Example | undefined, wanted: readonly Wanted[]): boolean {
  const [input] = wanted;
  if (example === undefined || input === undefined) return false;
  const x = ArrayBuffer.isView(example.x) ? example.x : example.x[input.name];
  return x?.length === perSample(input);
}

/** The batches of a program whose `data` returns no dataset. */
export async function* openBatches(program: TrainingProgram, context: Context): BatchesToDo {
  yield* batchesOfMade(await callData(program, context), context);
}

async function callData(program: TrainingProgram, context: Context): Promise<Dataset> {
  try {
    return await program.data(withTf(context));
  } catch (error) {
    throw threw('data', error);
  }
}

function batchesOfMade(made: Dataset, context: Context): BatchesToDo {
  return batchesOf('data', () => (isSamples(made) ? batchesOfSamples(made, context) : (made as IterableDataset)));
}

async function* resumed(first: Batch, rest: BatchesToDo): BatchesToDo {
  yield first;
  yield* rest;
}

const rethrown =
  (part: string) =>
  (error: unknown): never => {
    throw threw(part, error);
  };
