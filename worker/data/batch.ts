import { elementsOf, type HostData } from '../engine/tensor.ts';
import type { Feed, Graph, Value } from '../graph/graph.ts';
import { dataOf } from '../graph/loss/objective.ts';
import type { Batch, IterableDataset } from '../program/define.ts';
import { ProgramError, textOf, threw } from '../program/program-error.ts';
import { refuseOthers } from './samples.ts';

/** The batches of a program, one at a time. Errors of the program become a {@link ProgramError}. */
export async function* batchesOf(
  part: 'data' | 'validation.data',
  make: () => IterableDataset | Promise<IterableDataset>,
): AsyncGenerator<Batch, void, undefined> {
  try {
    const made = await make();
    if (!isIterable(made)) throw notBatches(part, made);
    for await (const batch of made) {
      if (!isBatch(batch)) throw new ProgramError('badBatch', `${part} must yield { x, y }, not ${formOf(batch)}`);
      refuseOthers(`a batch of ${part}`, batch);
      yield batch;
    }
  } catch (error) {
    throw threw(part, error);
  }
}

const isIterable = (made: unknown) =>
  typeof made === 'object' && made !== null && (Symbol.iterator in made || Symbol.asyncIterator in made);

const isBatch = (batch: Partial<Batch> | null | undefined) => typeof batch?.x === 'object' && batch.x !== null;

/** An object by its names, without the many numbers that it may have. */
function formOf(batch: unknown): string {
  const names = typeof batch === 'object' && batch !== null && !Array.isArray(batch) ? Object.keys(batch) : [];
  return names.length === 0 ? textOf(batch) : `{ ${names.join(', ')} }`;
}

function notBatches(part: string, made: unknown): ProgramError {
  const { x, xs = x } = (made ?? {}) as { x?: unknown; xs?: unknown };
  const advice =
    xs === undefined
      ? ''
      : '; if these are all samples, return { numSamples, x, y } and say in numSamples how many there are';
  return new ProgramError(
    'badBatch',
    `${part} must return batches one after the other, as a generator (function*) or a list does, not ${formOf(made)}${advice}`,
  );
}

/** What a graph takes from a batch for one of its feeds. */
export interface Wanted extends Pick<Feed, 'part' | 'name'>, Pick<Value, 'shape' | 'dtype'> {
  /** Number of classes, if this feed has labels for a loss by name. */
  classes: number | undefined;
}

/** What `graph` takes from a batch, in the order of its feeds. */
export function wantedBy(graph: Graph): Wanted[] {
  return graph.feeds.map(({ part, name, value }) => {
    const { shape, dtype } = graph.values[value] as Value;
    return { part, name, shape, dtype, classes: dtype === 'int32' ? classesOf(graph, value) : undefined };
  });
}

/**
 * The tensors of a batch in the order of `wanted`. Throws a {@link ProgramError} that names every tensor that is
 * missing or has a wrong length or wrong numbers.
 * @param which names the batch in the error
 */
export function feedsOf(wanted: readonly Wanted[], batch: Batch, which: string): HostData[] {
  const problems = [...problemsOfParts(wanted, batch)];
  if (problems.length > 0) throw new ProgramError('badBatch', `${which}: ${problems.join('; ')}`);
  const feeds = wanted.map((feed) => {
    // A sample without a weight counts as usual.
    const data =
      dataOf(batch, feed) ?? (feed.part === 'sampleWeight' ? new Float32Array(feed.shape[0] ?? 0).fill(1) : undefined);
    problems.push(...problemsOf(feed, data));
    return data ?? new Float32Array();
  });
  if (problems.length > 0) throw new ProgramError('badBatch', `${which}: ${problems.join('; ')}`);
  return feeds;
}

/** Finds one array where the graph has several inputs or outputs, and weights that the first batch did not have. */
function* problemsOfParts(feeds: readonly Wanted[], batch: Batch): Iterable<string> {
  for (const part of ['x', 'y'] as const) {
    const names = feeds.filter((feed) => feed.part === part).map(({ name }) => name);
    if (names.length < 2 || !ArrayBuffer.isView(batch[part])) continue;
    const whose = part === 'x' ? 'input' : 'output';
    yield `${part} must be { ${names.join(', ')} }, an array for each ${whose} of the model, not one for all`;
  }
  const isTraining = feeds.some(({ part }) => part !== 'x');
  if (isTraining && batch.sampleWeight !== undefined && !feeds.some(({ part }) => part === 'sampleWeight'))
    yield 'it has weights, which the first batch had not; give them to all batches, 1 where a sample counts as usual';
}

function problemsOf(feed: Wanted, data: unknown): string[] {
  const { name, shape, dtype, classes } = feed;
  const elements = elementsOf(shape);
  if (!(data instanceof Float32Array || data instanceof Int32Array)) {
    return [`${name} must be a Float32Array or an Int32Array of shape [${shape.join(', ')}]`];
  }
  if (data.length !== elements) {
    const wrong = `${name} has ${data.length} numbers where shape [${shape.join(', ')}] needs ${elements}`;
    return [wrong + adviceOn(feed, data.length / elements)];
  }
  if (classes === undefined) {
    const broken =
      dtype === 'int32' && data instanceof Float32Array ? data.find((x) => !Number.isInteger(x)) : undefined;
    return broken === undefined ? [] : [`${name} has ${broken} where whole numbers are needed`];
  }
  const wrong = data.find((label) => !(Number.isInteger(label) && label >= 0 && label < classes));
  return wrong === undefined ? [] : [`${name} has class ${wrong} where the model knows 0 … ${classes - 1}`];
}

/**
 * For class indices where each class needs a number, the other way round, and for weights of time steps. `share` is how much there is of what
 * is needed.
 */
function adviceOn({ part, shape, classes }: Wanted, share: number): string {
  if (part === 'sampleWeight' && share > 1 && Number.isInteger(share))
    return '; for a weight for each time step, yield y: { labels, weights } and write the loss as a function';
  if (part !== 'y') return '';
  if (share === classes) return '; for a number for each class, write softmaxCrossEntropy';
  return share * (shape.at(-1) ?? 1) === 1 ? '; for class indices, write sparseSoftmaxCrossEntropy' : '';
}

/** Number of classes of the labels in `value`, which a loss by name has. */
function classesOf(graph: Graph, value: number): number | undefined {
  const root = (id: unknown) => graph.values[id as number]?.aliasOf ?? id;
  for (const { kernel, inputs, attrs } of graph.nodes) {
    if (kernel === 'SoftmaxCrossEntropy' && root(inputs['labels']) === value)
      return graph.values[inputs['logits'] as number]?.shape.at(-1);
    if (kernel === 'OneHot' && root(inputs['indices']) === value) return attrs['depth'] as number;
  }
  return undefined;
}
