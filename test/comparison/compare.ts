import type { CompiledTraining } from '../../worker/compile/build.ts';
import { type Engine } from '../../worker/engine/engine.ts';
import { EngineError } from '../../worker/errors/engine-error.ts';
import { GraphError } from '../../worker/errors/graph-error.ts';
import { NonFiniteError } from '../../worker/errors/non-finite.ts';
import { trainReference } from './reference.ts';
import type { LayerSpec, TestCase } from './test-case.ts';
import { allSteps, buildTestCase, type Outcome, snapshotSteps, type Tensors, type Trained, train } from './train.ts';

/** Result of training one test case both on an engine and with the reference, stock TensorFlow.js. */
export type ComparisonResult =
  | { kind: 'equal' }
  | { kind: 'different'; what: string }
  /** Hayate rejects the model; `why` is the error message. */
  | { kind: 'rejected'; why: string }
  /** TensorFlow.js cannot train the model either. */
  | { kind: 'impossible'; why: string }
  /**
   * No reliable reference: the TensorFlow.js gradients are wrong or fail and there are too many weights for finite
   * differences.
   */
  | { kind: 'unchecked' };

/** Maximum parameter count for finite differences, which are computed for the steps up to the first snapshot. */
const maxDifferences = 150;
/** Maximum difference between two tensors, relative to the largest element. */
const tolerance = 1e-4;
/** Lower bound on a tensor's scale, relative to the largest element of all tensors. Allows for cancellation error. */
const rounding = 0.01;
/** A tensor below this fraction of the overall maximum counts as zero, and its error is relative to that maximum. */
const zero = 1e-7;
/** Lower bound on the overall maximum. */
const minScale = 0.1;

/**
 * Trains on an engine and with the reference, and compares losses, first gradients, final weights and validation
 * metrics. Opens a new engine each time because a failed run does not free its memory.
 */
export async function compare(open: () => Promise<Engine>, testCase: TestCase): Promise<ComparisonResult> {
  let training: CompiledTraining | undefined;
  let actualRun: Trained | Error;
  const engine = await open();
  try {
    training = await buildTestCase(engine, testCase);
    actualRun = await train(training);
  } catch (error) {
    actualRun = error as Error;
  } finally {
    engine.dispose();
  }
  const isRejected = actualRun instanceof GraphError ? actualRun.code !== 'modelFailed' : isMissing(actualRun);
  if (isRejected) return { kind: 'rejected', why: (actualRun as Error).message };
  let reference: Outcome | undefined;
  try {
    reference = await tryReference(testCase, training);
  } catch (error) {
    if (actualRun instanceof Error) return { kind: 'impossible', why: messageOf(error) };
    return { kind: 'different', what: `only TensorFlow.js fails: ${messageOf(error)}` };
  }
  if (reference === undefined) return { kind: 'unchecked' };
  if (actualRun instanceof NonFiniteError && !reference.losses.every((loss) => Math.abs(loss) < 1e30))
    return { kind: 'equal' };
  if (actualRun instanceof Error) return { kind: 'different', what: `only Hayate fails: ${actualRun.stack}` };
  const found = differencesOf(actualRun, reference);
  return found.length === 0 ? { kind: 'equal' } : { kind: 'different', what: found.join('; ') };
}

/** Returns undefined if the gradients require finite differences and those would take too long. */
async function tryReference(testCase: TestCase, training: CompiledTraining | undefined): Promise<Outcome | undefined> {
  if (training === undefined) return trainReference(testCase, undefined, 1, false);
  const { variables, randomInputs } = training.graph;
  if (!hasWrongGradient(testCase.layers)) {
    try {
      return await trainReference(testCase, randomInputs, allSteps, false);
    } catch {
      // TensorFlow.js throws for some ops without a gradient, even if that gradient is not needed.
    }
  }
  const elements = variables.reduce((sum, { shape }) => sum + shape.reduce((product, size) => product * size, 1), 0);
  return elements > maxDifferences ? undefined : trainReference(testCase, randomInputs, snapshotSteps, true);
}

const isMissing = (error: unknown) => error instanceof EngineError && error.code === 'kernelMissing';
const messageOf = (error: unknown) => (error instanceof Error ? error.message : String(error));

/** Whether the TensorFlow.js CPU backend computes a wrong gradient for any of the layers. */
function hasWrongGradient(layers: readonly LayerSpec[]): boolean {
  return layers.some(({ kind, config, branches = [] }) => {
    const isCut = config['padding'] === 'same' && kind.startsWith('averagePooling');
    const isWrong = kind === 'upSampling2d' || kind.startsWith('globalMax') || isCut;
    return isWrong || branches.some(hasWrongGradient);
  });
}

function differencesOf(actualRun: Trained, reference: Outcome): string[] {
  const found = [...actualRun.warnings];
  const loss = distance(actualRun.losses.slice(0, reference.losses.length), reference.losses, rounding * minScale);
  if (!(loss <= tolerance))
    found.push(`losses are ${actualRun.losses.join(', ')}, expected ${reference.losses.join(', ')}`);
  found.push(...tensorDifferences('gradient', actualRun.gradients, reference.gradients));
  found.push(
    ...tensorDifferences('weight', actualRun.weightsAfter.get(reference.losses.length) ?? new Map(), reference.weights),
  );
  const weights = actualRun.weightsAfter.get(allSteps);
  const untrained = [...reference.gradients].filter(([name, gradient]) => largest(gradient) > 0 && !weights?.has(name));
  found.push(...untrained.map(([name]) => `${name} is not trained`));
  for (const [name, expected] of Object.entries(reference.losses.length === allSteps ? reference.metrics : {})) {
    const value = actualRun.metrics[name] ?? Number.NaN;
    const off = Math.abs(value - expected) / Math.max(Math.abs(expected), rounding * minScale);
    if (!(off <= tolerance)) found.push(`validation ${name} is ${value}, expected ${expected}`);
  }
  return found;
}

function tensorDifferences(what: string, actualRun: Tensors, reference: Tensors): string[] {
  const max = Math.max(minScale, ...[...reference.values()].map(largest));
  return [...actualRun].flatMap(([name, values]) => {
    const expected = reference.get(name);
    const isZero = expected !== undefined && largest(expected) < zero * max;
    const off = expected === undefined ? Number.NaN : distance(values, expected, isZero ? max : rounding * max);
    if (off <= tolerance) return [];
    const few = (numbers: ArrayLike<number> = []) =>
      Array.from(numbers)
        .slice(0, 4)
        .map((value) => value.toPrecision(4))
        .join(' ');
    return [`${what} of ${name} off by ${off.toPrecision(2)}: ${few(values)} …, expected ${few(expected)} …`];
  });
}

function largest(values: ArrayLike<number>): number {
  return Array.from(values).reduce((max, value) => Math.max(max, Math.abs(value)), 0);
}

/** Maximum difference, relative to the larger of `floor` and the largest expected element. */
function distance(actual: ArrayLike<number>, expected: ArrayLike<number>, floor: number): number {
  if (actual.length !== expected.length) return Number.NaN;
  const max = largest(Array.from(actual, (value, at) => value - (expected[at] as number)));
  return max === 0 ? 0 : max / Math.max(largest(expected), floor);
}
