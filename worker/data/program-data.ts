import { isDeepStrictEqual } from 'node:util';
import { generator } from '../engine/random.ts';
import { seededReads, withMathRandom } from '../engine/seeded-random.ts';
import { asProgramError, callProgram, ProgramError, textOf } from '../errors/program-error.ts';
import { type Example, exampleOf } from '../graph/example.ts';
import { dataOf } from '../graph/loss/objective.ts';
import type { Batch, Dataset, DatasetInfo, IndexedDataset, TfDataset, TrainingProgram } from '../program/define.ts';
import { withTf } from '../program/with-tf.ts';
import { batchesOf, type FeedSpec, feedsOf } from './batch.ts';
import { checkMetadata, checkSameEncoding, infoOf } from './dataset-info.ts';
import { isTfDataset } from './elements.ts';
import { type DataFingerprint, digestBatches, probe, unknownSamples } from './fingerprint.ts';
import { LoaderPool, type PoolOptions, prefetchBatches, type ValidationDraw } from './loader/pool.ts';
import { findNonFinite } from './non-finite.ts';
import { digestOf, takeInputs } from './opened-inputs.ts';
import type { PlannedData } from './plan/data-plan.ts';
import type { PreparedBatch } from './queue.ts';
import { ResultEncoder } from './results/result-encoder.ts';
import { isScored, type SampleOutputs } from './results/row-result.ts';
import { batchesOfRows, microBatchesOf, perSample, repeated, rowsOf, shuffled, specsForBatchSize } from './rows.ts';
import {
  type BatchIndices,
  batchesOfSamples,
  checkMapStyle,
  copyOfBatch,
  datasetSize,
  gather,
  isMapStyle,
  microBatchIndices,
  sequentialIndices,
  shuffledIndices,
} from './samples.ts';
import { createScope, type DataScope, type DataSummary, maxSources, type TrainingText, withScope } from './scope.ts';
import { type ShardedBatch, ShardedDataset } from './shards/sharded-dataset.ts';
import { type Context, type DataShard, type DataSource, dataContextOf, type StepRange } from './source.ts';
import {
  canRestart,
  commonLength,
  countOverlap,
  isGenerator,
  isLarge,
  type OverlapReport,
  readableOf,
  rejectReshuffledSplit,
  reportOverlap,
  ValidationLeakError,
} from './validation-overlap.ts';

type BatchGenerator = AsyncGenerator<Batch, void, undefined>;

/** Limits of the shuffle buffer, in samples and in bytes. */
const maxShuffled = 10_000;
const maxShuffledBytes = 64 << 20;

/**
 * The example of an indexed dataset only provides shapes, so it need not be a whole batch, which can take gigabytes.
 */
const maxExampleSamples = 32;

const minComparedSamples = 16;

const unseededSplit =
  'data or validation.data draws random numbers while it is read, so validation may measure training samples; split with randomSplit, or before the first shuffle';
const paddedStream =
  'the ranks do not divide training.globalBatchSize, so the last samples that data yields for a step are masked; make sure that its iterator advances by globalBatchSize per step, or return an indexed dataset';

interface ReadOptions {
  warn?: (message: string) => void;
  progress?: DataScope['progress'];
  /** If set, indexed datasets can be read on a pool of loader threads. */
  pool?: PoolOptions;
  length?: DataScope['length'];
}

/** Whether the program used Math.random while its `data` function ran, and while the first batch was read. */
interface Randomness {
  isCallRandom: boolean;
  isReadRandom: boolean;
}

export class ProgramData implements DataSource {
  readonly example: Example | undefined;
  readonly samples: number | undefined;
  /** Describes only the training data, because the validation data is opened later. */
  readonly text: TrainingText;
  /** Set by the fine-tuning programs. */
  readonly planned: PlannedData | undefined;
  readonly #program: TrainingProgram;
  readonly #context: Context;
  readonly #dataset: Dataset;
  readonly #info: DatasetInfo;
  readonly #scope: DataScope;
  readonly #pool: LoaderPool;
  readonly #randomness: Randomness;
  /** The iterator started by `open`, reused by the first call to `training`. */
  #opened: { first: Batch; rest: BatchGenerator } | undefined;
  /** Cached result of validation.data, if it can be iterated repeatedly. */
  #validationData: Dataset | undefined;
  #hasCalledValidation = false;
  #results: ResultEncoder | undefined;
  #firstBatchDigests: Promise<string[]> | undefined;

  private constructor(
    program: TrainingProgram,
    context: Context,
    { data, scope, pool }: { data: Dataset; scope: DataScope; pool: LoaderPool },
    randomness: Randomness,
    example?: Example,
    rest?: BatchGenerator,
  ) {
    this.#program = program;
    this.#context = context;
    this.#dataset = data;
    this.#scope = scope;
    this.#pool = pool;
    this.#randomness = randomness;
    const { classes = scope.classes, metadata } = infoOf(data);
    checkMetadata(metadata);
    scope.classes = classes;
    this.#info = { ...(classes && { classes }), ...(metadata && { metadata }) };
    this.planned = (data as { planned?: PlannedData }).planned;
    this.text = this.planned?.text ?? { hasChats: scope.hasChats === true };
    const { rowLengths } = this.text;
    this.example = example && {
      ...example,
      ...exampleOf(example, this.#info),
      ...(rowLengths && { rowLengths }),
    };
    this.samples = datasetSize(data);
    this.#opened = example && rest && { first: example, rest };
  }

  /** Calls the program's `data` and reads the first batch, which determines the inputs of the graph. */
  static async open(program: TrainingProgram, context: Context, options: ReadOptions = {}): Promise<ProgramData> {
    const scope = createScope(skipLimitOf(program, context.parameters), options.warn, options.progress);
    scope.length = options.length;
    const { value: data, isRandom: isCallRandom } = await withScope(scope, () => callData(program, context));
    const opened = { data, scope, pool: new LoaderPool(scope, options.pool) };
    if (isTfDataset(data)) {
      const elements = batchesOf('data', data);
      // Read the dataset's first element now, because the ranks compare a fingerprint of their data. Training later
      // starts a new iterator, so the element is not lost.
      const { value: first, isRandom: isReadRandom } = await withMathRandom(0, 'probe', () => elements.next());
      await elements.return();
      const example = first.done === true ? undefined : { ...first.value, isElement: true };
      return new ProgramData(program, context, opened, { isCallRandom, isReadRandom }, example);
    }
    const samples = isIndexed(data) ? Math.min(context.batchSize, maxExampleSamples) : context.batchSize;
    const batches = isIndexed(data)
      ? batchesOf('data', batchesOfSamples(data, context, exampleOrder(data, context, samples)))
      : toBatches(data, context);
    const { value: first, isRandom: isReadRandom } = await withScope(scope, () =>
      withMathRandom(undefined, 'probe', () => batches.next()),
    );
    // The generator may refill its arrays before training reads this batch, and so may validation.data.
    const batch = first.done === true ? undefined : copyOfBatch(first.value);
    const example = batch && samples < context.batchSize ? { ...batch, isElement: true, samples } : batch;
    return new ProgramData(program, context, opened, { isCallRandom, isReadRandom }, example, batches);
  }

  get isSharded(): boolean {
    return this.#dataset instanceof ShardedDataset;
  }

  /** Returns summaries of the text datasets opened so far. The list is truncated to fit into the job's status. */
  get summaries(): DataSummary[] {
    const all = [...this.#scope.summaries.values()];
    return all.filter(({ warning }, at) => at <= 2 * maxSources || warning !== undefined).slice(0, 3 * maxSources);
  }

  /** Fingerprints the training and validation data by reading a few fixed samples of each. Call it before training. */
  fingerprint(): Promise<DataFingerprint> {
    return withScope(this.#scope, async () => {
      const dataset = this.#dataset;
      const isStream = !isMapStyle(dataset) && !isTfDataset(dataset);
      const first = this.#opened?.first ?? this.example;
      const files = takeInputs('files');
      const rows = takeInputs('rows');
      let samples = unknownSamples;
      if (isMapStyle(dataset)) samples = await probe(() => dataset);
      else if (!isStream) samples = digestBatches([first]);
      const validation = await this.#probeValidation();
      const { isReadRandom } = this.#randomness;
      const isSplitUnseeded = !isMapStyle(dataset) && isReadRandom && validation?.isCallRandom === true;
      const randomnessProblem = isSplitUnseeded || validation?.isUnseeded ? unseededSplit : undefined;
      const { worldSize, batchSize, globalBatchSize = worldSize * batchSize } = this.#context;
      const isPadded = globalBatchSize < worldSize * batchSize;
      return {
        // If the dataset is a stream, leave its files out of the fingerprint, because each rank may open different
        // files.
        training: {
          inputs: samples.inputs,
          targets: samples.targets,
          numSamples: this.samples,
          files: isStream ? '' : files,
          rows,
        },
        validation: validation?.fingerprint,
        firstBatch: isStream && !isReadRandom ? digestOf(digestBatches([first])) : '',
        tokenizer: takeInputs('tokenizer'),
        randomnessProblem,
        ...(isStream && isPadded && { paddingProblem: paddedStream }),
        summaries: this.summaries,
        split: this.planned && {
          ...this.planned.split,
          ...(this.#context.rank === 0 && { rows: this.planned.rows() }),
        },
        text: this.text,
        plan: this.planned?.plan,
      };
    });
  }

  /** Describes the first value that is NaN or infinite. If the data is a generator, only its first batch is read. */
  findNonFinite(specs: readonly FeedSpec[], clock: () => number): Promise<string | undefined> {
    return withScope(this.#scope, async () => {
      const { example } = this;
      // Skip integer data, such as images and tokens. It cannot contain NaN, and is slow to open and read.
      if (example === undefined || !specs.some((spec) => dataOf(example, spec) instanceof Float32Array)) return;
      const dataset = isMapStyle(this.#dataset) || isTfDataset(this.#dataset) ? this.#dataset : [example];
      const found = await findNonFinite('data', dataset, specs, clock);
      if (found !== undefined) return found;
      const { value: validation } = await this.#openValidation();
      return validation && (await findNonFinite('validation.data', validation, specs, clock));
    });
  }

  /** Digests enough batches of a generator that two ranks cannot get the same ones by chance. No batch is lost. */
  digestFirstBatches(): Promise<string[]> {
    this.#firstBatchDigests ??= withScope(this.#scope, async () => {
      const isUnread = this.#opened !== undefined;
      const batches = await this.#from({ ...this.#context, steps: Infinity });
      const count = Math.max(2, Math.ceil(minComparedSamples / this.#context.batchSize));
      const read: Batch[] = [];
      let rest = batches;
      try {
        for (let next = await batches.next(); next.done !== true; next = await batches.next())
          if (read.push(copyOfBatch(next.value)) === count) break;
      } catch (error) {
        // Training reports the error, if it has enough steps to reach this batch.
        rest = failing(error);
      }
      const [first, ...others] = read;
      if (isUnread && first !== undefined) this.#opened = { first, rest: resumed(others, rest) };
      else await batches.return();
      return read.map((batch) => digestOf(digestBatches([batch])));
    });
    return this.#firstBatchDigests;
  }

  async #probeValidation() {
    if (this.#program.validation === undefined) return undefined;
    let dataset: Dataset | undefined;
    let isCallRandom = false as boolean;
    const open = async () => {
      const { value, isRandom } = await this.#openValidation();
      isCallRandom ||= isRandom;
      return (dataset = value!);
    };
    // Training reports data that cannot be read, but a job that would validate on training samples must not start.
    await open().catch((error: unknown) => {
      if (error instanceof ValidationLeakError) throw error;
    });
    const { isRandom, isStable, ...samples } = await probe(open);
    return {
      fingerprint: {
        ...samples,
        numSamples: (dataset as Partial<IndexedDataset> | undefined)?.numSamples,
        files: takeInputs('files'),
        rows: takeInputs('rows'),
      },
      isCallRandom,
      isUnseeded: dataset !== undefined && !isMapStyle(dataset) && (isRandom || !isStable),
    };
  }

  /** Counts the validation samples that are trained. Returns undefined if there is nothing to report. */
  async overlap(specs: readonly FeedSpec[]): Promise<OverlapReport | undefined> {
    if (!this.#hasCalledValidation) await this.#openValidation().catch(() => {});
    const value = this.#validationData;
    if (value === undefined || isGenerator(value)) return undefined;
    const sampleLength = specs.reduce((sum, spec) => sum + (spec.part === 'x' ? perSample(spec) : 0), 0);
    const [training, validation] = [await readableOf(this.#dataset, this.example), await readableOf(value)];
    const areBothRandom = this.#randomness.isCallRandom && this.#pool.validationDraw.calls.length > 0;
    let overlap = await countOverlap(training, validation, sampleLength);
    // Only a complete count can refuse a job, so a suspicion is worth more reads.
    if (areBothRandom && overlap.excess > 0 && !overlap.isComplete)
      overlap = await countOverlap(training, validation, sampleLength, 64);
    return reportOverlap(overlap, areBothRandom);
  }

  async #openValidation(): Promise<{ value: Dataset | undefined; isRandom: boolean }> {
    if (this.#validationData !== undefined) return { value: this.#validationData, isRandom: false };
    const draw = this.#pool.validationDraw;
    let opened = await this.#callValidation(draw.stream);
    if (opened.value !== undefined && !this.#hasCalledValidation) {
      rejectReshuffledSplit(this.#dataset, opened.value);
      this.#hasCalledValidation = true;
      if (opened.isRandom) draw.calls.push('data');
      // One function for both means validating on the training data.
      const isSame = (this.#program.data as unknown) === this.#program.validation?.data;
      if (opened.isRandom && this.#randomness.isCallRandom && !isSame) {
        const value = await this.#chooseDraw(opened.value);
        opened = canRestart(value) ? { ...opened, value } : await this.#callValidation(draw.stream);
      }
    }
    if (opened.value !== undefined && canRestart(opened.value)) this.#validationData = opened.value;
    return opened;
  }

  /**
   * Both functions get the same random numbers, so that they can shuffle alike. But synthetic validation data then
   * repeats the training data. Such data gets other numbers, if those end the overlap. Returns the data to use.
   */
  async #chooseDraw(first: Dataset): Promise<Dataset> {
    const draw = this.#pool.validationDraw;
    const callAgain = async (stream: ValidationDraw['stream']) => {
      draw.calls.push(stream);
      return (await this.#callValidation(stream)).value!;
    };
    const [training, validation] = [await readableOf(this.#dataset, this.example), await readableOf(first)];
    const length = await commonLength(training, validation);
    const overlap = await countOverlap(training, validation, length);
    if (!isLarge(overlap)) return first;
    const own = await callAgain('validation');
    if (isLarge(await countOverlap(training, await readableOf(own), length)))
      // After a shuffle in place, a few validation samples may all be trained by chance, but hardly twice.
      return overlap.trained === overlap.compared ? await callAgain('data') : first;
    draw.stream = 'validation';
    return own;
  }

  #callValidation(stream: ValidationDraw['stream']) {
    const { parameters, seed } = this.#context;
    const call = () => this.#program.validation?.data(withTf({ parameters, seed }));
    return withScope(this.#scope, () => withMathRandom(seed, stream, call));
  }

  async *training(
    specs: readonly FeedSpec[],
    shard: DataShard & StepRange,
  ): AsyncGenerator<PreparedBatch, void, undefined> {
    const { startStep, steps, seed, batchSize, microBatchSize = batchSize } = shard;
    const dataset = this.#dataset;
    if (!isIndexed(dataset)) {
      const wholeSpecs = microBatchSize === batchSize ? specs : specsForBatchSize(specs, batchSize);
      for await (const batch of this.#wholeBatches(wholeSpecs, shard)) yield* microBatchesOf(batch, microBatchSize);
      return;
    }
    this.#opened = undefined;
    const endless: IteratorObject<BatchIndices | ShardedBatch> =
      dataset instanceof ShardedDataset
        ? dataset.trainingBatches(shard)
        : shuffledIndices(dataset.numSamples, shard).flatMap((batch) => microBatchIndices(batch, microBatchSize));
    const order = endless.take(Math.max(0, steps - startStep) * Math.ceil(batchSize / microBatchSize));
    try {
      yield* prefetchBatches(this.#pool, dataset, { part: 'data', specs, seed, batchSize: microBatchSize }, order);
    } catch (error) {
      throw asProgramError('data', error);
    }
  }

  /** Yields this rank's batch of each step, from a dataset that cannot load single samples. */
  async *#wholeBatches(
    specs: readonly FeedSpec[],
    shard: DataShard & StepRange,
  ): AsyncGenerator<PreparedBatch, void, undefined> {
    const { startStep, steps, batchSize } = shard;
    if (isTfDataset(this.#dataset)) {
      const batches = this.#tfDataBatches(specs, shard);
      for (let step = startStep; step < steps; step++) yield (await batches.next()).value as PreparedBatch;
      return;
    }
    const batches = await withScope(this.#scope, () => this.#from(shard));
    for (let step = startStep; step < steps; step++) {
      const next = await withScope(this.#scope, () => batches.next());
      if (next.done === true) {
        const problem = `data of the training program ended before step ${step + 1}; it must yield batches indefinitely`;
        throw new ProgramError('badData', problem);
      }
      yield { samples: batchSize, feeds: feedsOf(specs, next.value, `the batch of step ${step + 1}`) };
    }
    await batches.return();
  }

  async *validationData(specs: readonly FeedSpec[], shard: DataShard): AsyncGenerator<PreparedBatch, void, undefined> {
    const part = 'validation.data';
    const { seed } = this.#context;
    const { batchSize } = shard;
    try {
      const { value: data } = await this.#openValidation();
      if (data === undefined) return;
      this.#results = isScored(data) ? new ResultEncoder(data) : undefined;
      checkSameEncoding({ ...this.#info, ...(this.#scope.classes && { classes: this.#scope.classes }) }, infoOf(data));
      if (isMapStyle(data)) {
        checkMapStyle(part, data);
        const inOrder = sequentialIndices(data.numSamples, shard);
        const order = data instanceof ShardedDataset ? data.validationBatches(shard) : inOrder;
        if (isIndexed(data)) return yield* prefetchBatches(this.#pool, data, { part, specs, seed, batchSize }, order);
        for (const { first, indices } of inOrder) {
          const samples = indices.length;
          const which = `the validation batch starting at sample ${first}`;
          yield { samples, feeds: feedsOf(specsForBatchSize(specs, samples), gather(data, indices), which) };
        }
        return;
      }
      const batches = seededReads(batchesOf(part, data), seed, 'validationReads');
      yield* batchesOfRows(rowsOf(batches, specs, 'validation batch'), specs, shard);
    } catch (error) {
      throw asProgramError(part, error);
    }
  }

  async rowResults(samples: readonly SampleOutputs[]): Promise<Uint8Array> {
    return this.#results?.encode(samples) ?? new Uint8Array();
  }

  /**
   * Returns the batches of `shard`, starting at `shard.startStep`. If `open` has already started an iterator for the
   * same shard and start step, that iterator is reused.
   */
  async #from(shard: DataShard & StepRange): Promise<BatchGenerator> {
    const opened = this.#opened;
    this.#opened = undefined;
    const { rank, worldSize, startStep } = this.#context;
    if (opened && rank === shard.rank && worldSize === shard.worldSize && startStep === shard.startStep)
      return resumed([opened.first], opened.rest);
    await opened?.rest.return();
    const context = { ...this.#context, ...shard };
    if (isMapStyle(this.#dataset)) return toBatches(this.#dataset, context);
    let hasReadPosition = false as boolean;
    const { value } = await callData(this.#program, context, () => (hasReadPosition = true));
    const batches = toBatches(value, context);
    const first = await batches.next();
    if (first.done === true) return batches;
    const isFirstOfJob = isDeepStrictEqual(digestBatches([first.value]), digestBatches([this.example]));
    const trainedBatches = Math.floor(shard.startSample / dataContextOf(context).globalBatchSize);
    const all = resumed([first.value], batches);
    // A generator that begins with another batch may read from a queue, and skipping would lose its samples.
    if (!hasReadPosition && isFirstOfJob && startStep === 0)
      await skipBatches(all, trainedBatches, this.#scope.progress);
    return all;
  }

  /** Repeats a `tf.data` dataset indefinitely. Unbatched samples are shuffled; a batched dataset keeps its order. */
  async *#tfDataBatches(
    specs: readonly FeedSpec[],
    shard: DataShard & StepRange,
  ): AsyncGenerator<PreparedBatch, void, undefined> {
    const dataset = this.#dataset as TfDataset;
    const { example } = this;
    const bytes = specs.reduce((sum, each) => sum + 4 * perSample(each), 0);
    const bufferSize = Math.min(maxShuffled, Math.floor(maxShuffledBytes / bytes));
    const rowsOfEpoch = (epoch: number) => {
      const rows = rowsOf(seededReads(batchesOf('data', dataset), shard.seed, 'epoch', epoch), specs, 'element');
      return isOneSample(example, specs) ? shuffled(rows, bufferSize, generator(shard.seed, epoch)) : rows;
    };
    try {
      yield* batchesOfRows(repeated(rowsOfEpoch, shard.startSample), specs, shard);
    } catch (error) {
      throw asProgramError('data', error);
    }
  }
}

function skipLimitOf({ maxSkippedSamples: given = 0 }: TrainingProgram, parameters: unknown): number {
  const limit = typeof given === 'number' ? given : callProgram('maxSkippedSamples', () => given(parameters));
  if (Number.isInteger(limit) && limit >= 0) return limit;
  throw new ProgramError('badOption', `maxSkippedSamples must return an integer of at least 0, not ${textOf(limit)}`);
}

const isIndexed = (data: Dataset): data is IndexedDataset => isMapStyle(data) && 'getItem' in data;

/** Yields the indices of an example batch: the first `samples` samples that this rank trains on, or cheaper ones. */
function* exampleOrder(data: IndexedDataset, context: Context, samples: number): Generator<BatchIndices> {
  if (data instanceof ShardedDataset) yield data.exampleBatch(samples);
  else yield* microBatchIndices(shuffledIndices(data.numSamples, context).next().value, samples).take(1);
}

function isOneSample(example: Example | undefined, specs: readonly FeedSpec[]): boolean {
  const [input] = specs;
  if (example === undefined || input === undefined) return false;
  const x = ArrayBuffer.isView(example.x) ? example.x : example.x[input.name];
  return x?.length === perSample(input);
}

async function callData(program: TrainingProgram, context: Context, onPositionRead?: () => void) {
  try {
    return await withMathRandom(context.seed, 'data', () => program.data(dataContextOf(context, onPositionRead)));
  } catch (error) {
    throw asProgramError('data', error);
  }
}

function toBatches(data: Dataset, context: Context): BatchGenerator {
  return batchesOf('data', isMapStyle(data) ? batchesOfSamples(data, context) : data);
}

async function* resumed(read: readonly Batch[], rest: BatchGenerator): BatchGenerator {
  yield* read;
  yield* rest;
}

async function skipBatches(batches: BatchGenerator, count: number, progress: DataScope['progress']): Promise<void> {
  let reportedMs = -Infinity;
  for (let skipped = 0; skipped < count && (await batches.next()).done !== true; skipped++) {
    if (performance.now() - reportedMs < 1000) continue;
    reportedMs = performance.now();
    progress('reading');
  }
}

async function* failing(error: unknown): BatchGenerator {
  yield await Promise.reject(error);
}
