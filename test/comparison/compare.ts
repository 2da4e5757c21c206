import type { Training } from '../../worker/compile/build.ts';
import { type Engine, EngineError } from '../../worker/engine/engine.ts';
import { NonFiniteError } from '../../worker/errors/non-finite.ts';
import { GraphError } from '../../worker/graph/graph-error.ts';
import type { Described, DescribedLayer } from './described.ts';
import { trainPlainly } from './plain.ts';
import { allSteps, buildDescribed, type Outcome, snapshotSteps, type Tensors, type Trained, train } from './trained.ts';

/** What came of a training that an engine and plain TensorFlow.js were both to compute. */
export type Verdict =
  | { kind: 'equal' }
  | { kind: 'different'; what: string }
  /** The sentence with which we refuse it. */
  | { kind: 'refused'; why: string }
  /** TensorFlow.js cannot train it either. */
  | { kind: 'impossible'; why: string }
  /**
   * TensorFlow.js's gradients are wrong or fail, and there are too many weights for quotients of differences. Or rounding decides what lamb
   * does.
   */
  | { kind: 'unchecked' };

/** Weights for which quotients of differences are computed, for the steps up to the first snapshot. */
const maxDifferences = 150;
/** Largest difference between equal tensors, as a share of the largest element. */
const tolerance = 1e-4;
/** Elements count as at least this share of the largest of all tensors: where large numbers cancel, rounding is left. */
const rounding = 0.01;
/** A tensor below this share of the largest element of all is 0, and only measured by that element. */
const zero = 1e-7;
/** What the largest element of all tensors counts as at least. */
const least = 0.1;

/**
 * Trains on an engine and plainly, and compares losses, first gradients, weights at the end and metrics of validation samples. Opens a new engine:
 * a training that fails leaves its memory behind.
 */
export async function compare(open: () => Promise<Engine>, described: Described): Promise<Verdict> {
  let training: Training | undefined;
  let ours: Trained | Error;
  try {
    training = await buildDescribed(await open(), described);
    ours = await train(training);
  } catch (error) {
    ours = error as Error;
  }
  const isRefusal = ours instanceof GraphError ? ours.code !== 'modelFailed' : isMissing(ours);
  if (isRefusal) return { kind: 'refused', why: (ours as Error).message };
  let plain: Outcome | undefined;
  try {
    plain = await plainly(described, training);
  } catch (error) {
    if (ours instanceof Error) return { kind: 'impossible', why: messageOf(error) };
    return { kind: 'different', what: `only TensorFlow.js fails: ${messageOf(error)}` };
  }
  if (plain === undefined) return { kind: 'unchecked' };
  if (ours instanceof NonFiniteError && !plain.losses.every((loss) => Math.abs(loss) < 1e30)) return { kind: 'equal' };
  if (ours instanceof Error) return { kind: 'different', what: `only we fail: ${ours.stack}` };
  if (described.optimizer.kind === 'lamb' && hasRounding(ours.gradients, plain.gradients)) return { kind: 'unchecked' };
  const found = differencesOf(ours, plain);
  return found.length === 0 ? { kind: 'equal' } : { kind: 'different', what: found.join('; ') };
}

/** Undefined where only quotients of differences tell the gradients, and would take too long. */
async function plainly(described: Described, training: Training | undefined): Promise<Outcome | undefined> {
  if (training === undefined) return trainPlainly(described, undefined, 1, false);
  const { variables, draws } = training.graph;
  if (!hasWrongGradient(described.layers)) {
    try {
      return await trainPlainly(described, draws, allSteps, false);
    } catch {
      // Some ops have no gradient in TensorFlow.js, though none is needed.
    }
  }
  const elements = variables.reduce((sum, { shape }) => sum + shape.reduce((product, size) => product * size, 1), 0);
  return elements > maxDifferences ? undefined : trainPlainly(described, draws, snapshotSteps, true);
}

const isMissing = (error: unknown) => error instanceof EngineError && error.code === 'kernelMissing';
const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error));

/** Whether TensorFlow.js's own gradient of one of the layers is wrong on its plain backend. */
function hasWrongGradient(layers: readonly DescribedLayer[]): boolean {
  return layers.some(({ kind, config, ways = [] }) => {
    const isCut = config['padding'] === 'same' && kind.startsWith('averagePooling');
    const isWrong = kind === 'upSampling2d' || kind.startsWith('globalMax') || isCut;
    return isWrong || ways.some(hasWrongGradient);
  });
}

/** Whether a gradient is 0 but for rounding. Lamb divides by its size, so that the step has any size. */
function hasRounding(ours: Tensors, plain: Tensors): boolean {
  const most = Math.max(least, ...[...plain.values()].map(largest));
  return [...plain].some(([name, gradient]) => {
    const size = Math.max(largest(gradient), largest(ours.get(name) ?? []));
    return size > 0 && size < zero * most;
  });
}

function differencesOf(ours: Trained, plain: Outcome): string[] {
  const found = [...ours.warnings];
  const loss = distance(ours.losses.slice(0, plain.losses.length), plain.losses, rounding * least);
  if (!(loss <= tolerance)) found.push(`losses ${ours.losses.join(', ')} where they are ${plain.losses.join(', ')}`);
  found.push(...tensorDifferences('gradient', ours.gradients, plain.gradients));
  found.push(...tensorDifferences('weight', ours.weightsAfter.get(plain.losses.length) ?? new Map(), plain.weights));
  const weights = ours.weightsAfter.get(allSteps);
  const untrained = [...plain.gradients].filter(([name, gradient]) => largest(gradient) > 0 && !weights?.has(name));
  found.push(...untrained.map(([name]) => `${name} is not trained`));
  for (const [name, expected] of Object.entries(plain.losses.length === allSteps ? plain.metrics : {})) {
    const value = ours.metrics[name] ?? Number.NaN;
    const off = Math.abs(value - expected) / Math.max(Math.abs(expected), rounding * least);
    if (!(off <= tolerance)) found.push(`${name} of validation samples ${value} where it is ${expected}`);
  }
  return found;
}

function tensorDifferences(what: string, ours: Tensors, plain: Tensors): string[] {
  const most = Math.max(least, ...[...plain.values()].map(largest));
  return [...ours].flatMap(([name, values]) => {
    const expected = plain.get(name);
    const isZero = expected !== undefined && largest(expected) < zero * most;
    const off = expected === undefined ? Number.NaN : distance(values, expected, isZero ? most : rounding * most);
    if (off <= tolerance) return [];
    const few = (numbers: ArrayLike<number> = []) =>
      Array.from(numbers)
        .slice(0, 4)
        .map((value) => value.toPrecision(4))
        .join(' ');
    return [`${what} of ${name} off by ${off.toPrecision(2)}: ${few(values)} … where it is ${few(expected)} …`];
  });
}

function largest(values: ArrayLike<number>): number {
  return Array.from(values).reduce((most, value) => Math.max(most, Math.abs(value)), 0);
}

/** Largest difference as a share of the largest expected element, or of `floor` where that is larger. */
function distance(actual: ArrayLike<number>, expected: ArrayLike<number>, floor: number): number {
  if (actual.length !== expected.length) return Number.NaN;
  const most = largest(Array.from(actual, (value, at) => value - (expected[at] as number)));
  return most === 0 ? 0 : most / Math.max(largest(expected), floor);
}
