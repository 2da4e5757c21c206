import { type DType, elementsOf } from '../../engine/tensor.ts';
import { GraphError } from '../../errors/graph-error.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { Batch, BatchData, Loss, LossFunction, LossName, LossOptions } from '../../program/define.ts';
import { type BuiltinLoss, builtinLoss, isCrossEntropy } from '../../program/loss-names.ts';
import type { Feed } from '../graph.ts';

/** As in PyTorch's `CrossEntropyLoss`. */
export const defaultIgnoreIndex = -100;

export interface Output {
  name: string;
  shape: readonly number[];
}

/** A loss input supplied by each batch: y or the sample weights. */
export interface Target extends Omit<Feed, 'value'> {
  shape: readonly number[];
  dtype: DType;
}

/** The loss of one output. */
export interface Term extends LossOptions {
  fn: BuiltinLoss | LossFunction;
  output: number;
  /** The index of this output's target in `Objective.targets`. Undefined if a custom loss has no target. */
  y: number | undefined;
}

/** The training objective: either one joint function of all outputs or a sum of per-output losses. */
export interface Objective {
  /** All y tensors, followed by the sample weights. */
  targets: readonly Target[];
  jointLoss?: LossFunction;
  /** Empty if `jointLoss` is set. */
  terms: readonly Term[];
}

/**
 * Resolves the loss of each output, and the targets that batches must supply. The `example` batch shows whether there
 * are sample weights. For a custom loss, it also gives the dtype and shape of y. If `example` is omitted, y is assumed
 * to match the prediction. Throws {@link GraphError} if the losses do not match the outputs.
 */
export function objectiveOf(loss: Loss, outputs: readonly Output[], example?: Batch): Objective {
  const samples = outputs[0]?.shape[0] ?? 0;
  const weight: Target[] =
    example?.sampleWeight === undefined
      ? []
      : [{ part: 'sampleWeight', name: 'sampleWeight', shape: [samples], dtype: 'float32' }];
  if (typeof loss === 'function' && (outputs.length > 1 || isRecord(example?.y))) {
    return { jointLoss: loss, terms: [], targets: [...targetsOfAll(outputs, example), ...weight] };
  }
  const targets: Target[] = [];
  const terms = settingsOf(loss, outputs).map(({ output, settings }): Term => {
    const { name, shape } = outputs[output] as Output;
    checkClassWeight(settings, shape.at(-1) ?? 1);
    const feed = {
      part: 'y',
      name: outputs.length === 1 ? 'y' : name,
      ...(isList(loss) && { index: output }),
    } as const;
    const data = example === undefined ? undefined : dataOf(example, feed);
    if (typeof settings.fn === 'function' && example !== undefined && data === undefined)
      return { ...settings, output, y: undefined };
    const like =
      typeof settings.fn === 'function'
        ? targetForData(feed.name, data, samples, [shape])
        : targetForLoss(settings.fn, shape);
    const isProbability = settings.fn === 'sigmoidCrossEntropy' && shape.length <= 2 && weight.length === 0;
    if (settings.fn !== 'sparseSoftmaxCrossEntropy')
      return {
        ...settings,
        output,
        y: targets.push({ ...feed, ...like, ...(isProbability && { isProbability }) }) - 1,
      };
    // If a sample has only one label, that label is never padding, so leave `ignoreIndex` unset by default. With
    // `ignoreIndex`, the ranks would have to all-reduce the number of labels that are not ignored.
    const ignoreIndex = settings.ignoreIndex ?? (shape.length > 2 ? defaultIgnoreIndex : undefined);
    const y = targets.push({ ...feed, ...like, labels: { classes: shape.at(-1) as number, ignoreIndex } }) - 1;
    return { ...settings, ...(ignoreIndex !== undefined && { ignoreIndex }), output, y };
  });
  return { terms, targets: [...targets, ...weight] };
}

/** Throws {@link GraphError} if `classWeight` has a key that no target can have, since it would change nothing. */
function checkClassWeight({ fn, classWeight = {} }: Each['settings'], units: number): void {
  const isSigmoid = fn === 'sigmoidCrossEntropy';
  const classes = isSigmoid ? 2 : units;
  const unused = Object.keys(classWeight).find((key) => Number(key) >= classes || key !== String(Number(key)));
  if (unused === undefined) return;
  const problem = `the loss has a classWeight for class ${unused}`;
  if (!isSigmoid || units === 1) {
    const advice = `number the classes from 0, as in { 0: 1, ${classes - 1}: 5 }`;
    throw new GraphError('unsupported', `${problem}, but its classes are 0 … ${classes - 1}; ${advice}`);
  }
  const perLabel = `(tf, y, logits) => tf.mean(tf.mul(tf.sub(tf.softplus(logits), tf.mul(y, logits)), weightOfEachLabel))`;
  const advice = `to weight the positive targets of all labels, write { 1: … }; to weight labels, end the model without a sigmoid, and write loss: ${perLabel}`;
  throw new GraphError('unsupported', `${problem}, but its keys are the targets 0 and 1, and no labels; ${advice}`);
}

/** Whether any loss is user-defined, in which case the dtype and shape of y must be inferred from a batch. */
export function needsExample(loss: Loss): boolean {
  if (typeof loss !== 'object') return typeof loss === 'function';
  return Object.values(loss).some(
    (each) => typeof each === 'function' || (typeof each === 'object' && needsExample(each)),
  );
}

export function targetForLoss(loss: BuiltinLoss, prediction: readonly number[]): Pick<Target, 'shape' | 'dtype'> {
  return loss === 'sparseSoftmaxCrossEntropy'
    ? { shape: prediction.slice(0, -1), dtype: 'int32' }
    : { shape: [...prediction], dtype: 'float32' };
}

/** Returns the array in `batch` that supplies a graph input, or undefined if the batch has no such array. */
export function dataOf(
  batch: Batch,
  { part, name, index }: Pick<Feed, 'part' | 'name' | 'index'>,
): BatchData | undefined {
  const data = batch[part] as Batch['x'] | undefined;
  return isRecord(data) ? (data[name] ?? (index === undefined ? undefined : data[index])) : data;
}

/** Whether `data` holds several arrays by key. A list of arrays also counts, with its indexes as the keys. */
const isRecord = (data: unknown): data is Readonly<Record<string, BatchData>> =>
  data !== undefined && !ArrayBuffer.isView(data);

function targetsOfAll(outputs: readonly Output[], example: Batch | undefined): Target[] {
  const shapes = outputs.map(({ shape }) => shape);
  const samples = shapes[0]?.[0] ?? 0;
  if (example !== undefined && example.y === undefined) return [];
  const given = isRecord(example?.y)
    ? Object.entries(example.y)
    : [['y', example?.y as BatchData | undefined] as const];
  return given.map(([name, data]) => ({ part: 'y', name, ...targetForData(name, data, samples, shapes) }));
}

/**
 * Infers the shape of y from its flat array `data`. If a prediction has as many elements as `data`, y gets the shape of
 * that prediction. Otherwise y gets one row per sample.
 */
function targetForData(
  name: string,
  data: BatchData | undefined,
  samples: number,
  predictions: readonly (readonly number[])[],
): Pick<Target, 'shape' | 'dtype'> {
  if (data === undefined) return { shape: predictions[0] ?? [], dtype: 'float32' };
  const dtype = data instanceof Int32Array ? 'int32' : 'float32';
  const alike = predictions.find((shape) => elementsOf(shape) === data.length);
  if (alike !== undefined) return { shape: alike, dtype };
  const each = data.length / samples;
  if (Number.isInteger(each) && each > 0) return { shape: each === 1 ? [samples] : [samples, each], dtype };
  const problem = `${name} has ${data.length} numbers, which cannot be divided among the ${samples} samples of a batch`;
  throw new ProgramError('badBatch', `the first batch: ${problem}`);
}

type Each = { output: number; settings: Omit<Term, 'output' | 'y'> };
type OutputLoss = LossName | LossFunction | LossOptions;

/** Resolves a loss name. If a cross entropy is given by its Keras name, `fromLogits` defaults to false, as in Keras. */
function resolve(loss: OutputLoss): Each['settings'] {
  const { fn, ...rest } = typeof loss === 'object' ? loss : { fn: loss };
  if (typeof fn === 'function') return { ...rest, fn };
  const resolved: Each['settings'] = { ...rest, fn: builtinLoss(fn) };
  return resolved.fn !== fn && isCrossEntropy(fn)
    ? { ...resolved, fromLogits: resolved.fromLogits ?? false }
    : resolved;
}

function settingsOf(loss: Loss, outputs: readonly Output[]): Each[] {
  if (typeof loss !== 'object' || isSettings(loss))
    return outputs.map((_, output) => ({ output, settings: resolve(loss) }));
  const names = outputs.map(({ name }) => name);
  if (isList(loss)) {
    if (loss.length === outputs.length) return loss.map((each, output) => ({ output, settings: resolve(each) }));
    const problem = `loss is a list of ${loss.length}, and the outputs of the model are ${names.join(', ')}`;
    throw new GraphError('unsupported', `${problem}; give one loss per output, in that order`);
  }
  const unknown = Object.keys(loss).filter((name) => !names.includes(name));
  if (unknown.length > 0) {
    const advice = 'losses are keyed by the name of the output layer, so give that layer a name';
    throw new GraphError(
      'unsupported',
      `loss names ${unknown.join(', ')}, and the outputs of the model are ${names.join(', ')}; ${advice}`,
    );
  }
  return outputs.flatMap(({ name }, output) => {
    const outputLoss = loss[name];
    if (outputLoss === undefined) return [];
    return [{ output, settings: resolve(outputLoss) }];
  });
}

const isList = (loss: Loss): loss is readonly OutputLoss[] => Array.isArray(loss);
const isSettings = (loss: Exclude<Loss, string | LossFunction>): loss is LossOptions => 'fn' in loss;
