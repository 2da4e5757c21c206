import { elementsOf, type HostData } from '../engine/tensor.ts';
import { asProgramError, ProgramError, quotationOf, textOf } from '../errors/program-error.ts';
import { batchFeeds, type Feed, type Graph, type Value } from '../graph/graph.ts';
import { dataOf, defaultIgnoreIndex } from '../graph/loss/objective.ts';
import { severalLabelsProblem } from '../graph/loss/one-class.ts';
import type { Batch, Dataset, IterableDataset, TfDataset } from '../program/define.ts';
import { isPixels, normalized, type Preprocessing } from '../program/pixels.ts';
import { isTfDataset, tfDataBatches } from './elements.ts';
import { type DataPart, isMapStyle, peekSample, rejectUnknownKeys } from './samples.ts';

/** Iterates over a program's batches. Errors thrown by the program are wrapped in a {@link ProgramError}. */
export async function* batchesOf(
  part: DataPart,
  dataset: IterableDataset | TfDataset,
): AsyncGenerator<Batch, void, undefined> {
  try {
    if (isTfDataset(dataset)) return yield* tfDataBatches(dataset);
    if (!isIterable(dataset)) throw notBatches(part, dataset);
    for await (const batch of dataset) {
      if (!isBatch(batch))
        throw new ProgramError('badBatch', `${part} must yield { x, y }, not ${describeValue(batch)}`);
      rejectUnknownKeys(`a batch of ${part}`, batch);
      yield batch;
    }
  } catch (error) {
    throw asProgramError(part, error);
  }
}

const isIterable = (dataset: unknown) =>
  typeof dataset === 'object' && dataset !== null && (Symbol.iterator in dataset || Symbol.asyncIterator in dataset);

const isBatch = (batch: Partial<Batch> | null | undefined) => typeof batch?.x === 'object' && batch.x !== null;

/** Describes an object by its keys only, since the values may be huge. */
function describeValue(batch: unknown): string {
  const names = typeof batch === 'object' && batch !== null && !Array.isArray(batch) ? Object.keys(batch) : [];
  return names.length === 0 ? describeKind(batch) : `{ ${names.join(', ')} }`;
}

function describeKind(value: unknown): string {
  if (Array.isArray(value)) return `an array${quotationOf(value)}`;
  return typeof value === 'string' ? `a string${quotationOf(value)}` : textOf(value);
}

function notBatches(part: string, dataset: unknown): ProgramError {
  const { x, xs = x } = (dataset ?? {}) as { x?: unknown; xs?: unknown };
  const advice = xs === undefined ? '' : '; if this is the entire dataset, return { numSamples, x, y }';
  return new ProgramError(
    'badData',
    `${part} must return an iterable of batches, such as a generator (function*) or an array, not ${describeValue(dataset)}${advice}`,
  );
}

export interface FeedSpec
  extends Pick<Feed, 'part' | 'name' | 'index' | 'preprocessing' | 'isProbability' | 'oneClass'>,
    Pick<Value, 'shape' | 'dtype'> {
  /** The number of classes, if this tensor holds class indices. */
  classes: number | undefined;
  /** A label that the loss ignores, such as -100. It is accepted although it is not a class index. */
  ignoreIndex?: number | undefined;
}

export function feedSpecs(graph: Graph): FeedSpec[] {
  return batchFeeds(graph).map(({ value, labels, ...feed }) => {
    const { shape, dtype } = graph.values[value] as Value;
    return { ...feed, shape, dtype, ...(labels ?? oneHotLabels(graph, value)) };
  });
}

/**
 * Returns the tensors of a batch in the order of `specs`. If any tensors are missing, or have the wrong length or
 * invalid values, throws a {@link ProgramError} that lists them all.
 * @param which the name of the batch in error messages
 */
export function feedsOf(specs: readonly FeedSpec[], batch: Batch, which: string): HostData[] {
  const problems = [...problemsOfParts(specs, batch)];
  if (problems.length > 0) throw new ProgramError('badBatch', `${which}: ${problems.join('; ')}`);
  const feeds = specs.map((feed) => {
    // Sample weights default to 1.
    const data =
      dataOf(batch, feed) ?? (feed.part === 'sampleWeight' ? new Float32Array(feed.shape[0] ?? 0).fill(1) : undefined);
    const converted = isPixels(data) && feed.preprocessing === undefined ? normalized(data) : data;
    const imageProblem = problemOfImage(feed, data);
    problems.push(...(imageProblem === undefined ? problemsOf(feed, converted) : [imageProblem]));
    return converted ?? new Float32Array();
  });
  if (problems.length > 0) throw new ProgramError('badBatch', `${which}: ${problems.join('; ')}`);
  return feeds;
}

function* problemsOfParts(feeds: readonly FeedSpec[], batch: Batch): Iterable<string> {
  for (const part of ['x', 'y'] as const) {
    const own = feeds.filter((feed) => feed.part === part);
    const names = own.map(({ name }) => name);
    const data = batch[part] ?? {};
    const isSingle = ArrayBuffer.isView(data);
    // Detect a list by its key 0, because `mapBatch` has converted any list to a record that is keyed by index.
    const isList = !isSingle && Object.hasOwn(data, 0) && !names.includes('0');
    if (isList && own[0]?.index !== undefined) {
      const { length } = Object.keys(data);
      if (length !== own.length) yield `y is a list of ${length}, but the losses need [${names.join(', ')}]`;
    } else if (names.length > 1 && (isSingle || isList)) {
      const given = isSingle ? 'one for all' : `a list${part === 'y' ? ', unless loss is a list' : ''}`;
      const role = part === 'x' ? 'input' : 'output';
      yield `${part} must be { ${names.join(', ')} }, an array for each ${role} of the model, not ${given}`;
    }
  }
  const isTraining = feeds.some(({ part }) => part !== 'x');
  if (isTraining && batch.sampleWeight !== undefined && !feeds.some(({ part }) => part === 'sampleWeight'))
    yield 'it has sampleWeight, but the first batch did not; set it in every batch, using 1 for unweighted samples';
}

function problemOfImage({ part, name, shape, preprocessing: expected }: FeedSpec, data: unknown): string | undefined {
  if (!isPixels(data)) return expected && `${name} must be a decoded image, as in the first training batch`;
  const { preprocessing: actual } = data;
  const found = actual.shape.join(', ');
  const needed = shape.slice(1).join(', ');
  if (part === 'x' && shape.length === 4 && found !== needed)
    return `${name} is an image of shape [${found}], but the model needs [${needed}]; add transforms such as resize`;
  const describe = ({ mean, std }: Preprocessing) => `mean [${mean.join(', ')}] and std [${std.join(', ')}]`;
  if (expected === undefined || describe(expected) === describe(actual)) return undefined;
  return `${name} is normalized with ${describe(actual)}, but training uses ${describe(expected)}; use the same`;
}

function problemsOf(feed: FeedSpec, data: unknown): string[] {
  const { name, shape, dtype, classes } = feed;
  const elements = elementsOf(shape);
  if (!(data instanceof Float32Array || data instanceof Int32Array || isPixels(data))) {
    return [`${name} must be a Float32Array or an Int32Array of shape [${shape.join(', ')}]`];
  }
  if (data.length !== elements) {
    const wrong = `${name} has ${data.length} values, but shape [${shape.join(', ')}] needs ${elements}`;
    return [wrong + adviceOn(feed, data.length / elements)];
  }
  // Probability labels should be in [0, 1], but scaling can push them slightly outside that range. So reject a label
  // only if it is at most -1 or at least 2.
  const outside = feed.isProbability && data.find((label) => label <= -1 || label >= 2);
  if (outside !== undefined) {
    const advice = 'number two classes 0 and 1, or for more, write sparseSoftmaxCrossEntropy';
    return [`${name} has ${outside}, but a sigmoid cross-entropy needs labels from 0 to 1; ${advice}`];
  }
  const severalLabels = feed.oneClass && severalLabelsProblem(feed.oneClass, data);
  if (severalLabels !== undefined) return [severalLabels];
  if (classes === undefined) {
    const broken =
      dtype === 'int32' && data instanceof Float32Array ? data.find((x) => !Number.isInteger(x)) : undefined;
    return broken === undefined ? [] : [`${name} must contain integers, but has ${broken}`];
  }
  const wrong = data.find(
    (label) => label !== feed.ignoreIndex && !(Number.isInteger(label) && label >= 0 && label < classes),
  );
  if (wrong === undefined) return [];
  const advice =
    wrong < 0 ? `; to ignore it, write loss: { fn: 'sparseSoftmaxCrossEntropy', ignoreIndex: ${wrong} }` : '';
  return [`${name} has class ${wrong}, but the model's classes are 0 … ${classes - 1}${advice}`];
}

/** Suggests a fix for a tensor of the wrong length. `ratio` is the actual length divided by the expected length. */
function adviceOn({ part, shape, classes }: FeedSpec, ratio: number): string {
  if (part === 'sampleWeight' && ratio > 1 && Number.isInteger(ratio))
    return '; to weight each time step, yield y: { labels, weights } and write the loss as a function';
  if (part !== 'y') return '';
  if (ratio === classes) return '; for one-hot labels, write softmaxCrossEntropy';
  return ratio * (shape.at(-1) ?? 1) === 1 ? '; for class indices, write sparseSoftmaxCrossEntropy' : '';
}

/** If the program passes the tensor `value` to tf.oneHot, returns the number of classes and the label to ignore. */
function oneHotLabels(graph: Graph, value: number): Pick<FeedSpec, 'classes' | 'ignoreIndex'> {
  const root = (id: unknown) => graph.values[id as number]?.aliasOf ?? id;
  const node = graph.nodes.find(({ kernel, inputs }) => kernel === 'OneHot' && root(inputs['indices']) === value);
  return node ? { classes: node.attrs['depth'] as number, ignoreIndex: defaultIgnoreIndex } : { classes: undefined };
}

/**
 * Reads a dataset of any kind for inspection. Yields each sample of an indexed dataset, or undefined if it is corrupt,
 * each batch or element of a stream, and arrays in memory as one batch.
 */
export async function* readInOrder(part: DataPart, dataset: Dataset): AsyncGenerator<Batch | undefined> {
  if (!isMapStyle(dataset)) return yield* batchesOf(part, dataset);
  if (!('getItem' in dataset)) return yield dataset;
  for (let index = 0; index < dataset.numSamples; index++) yield await peekSample(dataset, index);
}
