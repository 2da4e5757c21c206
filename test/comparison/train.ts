import type { TrainingState } from '../../worker/checkpoint/state.ts';
import { buildTraining, type CompiledTraining } from '../../worker/compile/build.ts';
import { initialState } from '../../worker/compile/testing/initial-state.ts';
import type { Engine } from '../../worker/engine/engine.ts';
import { elementsOf } from '../../worker/engine/tensor.ts';
import type { Variable } from '../../worker/graph/graph.ts';
import { aggregateMetrics } from '../../worker/membership/aggregate.ts';
import { type GradientReducer, singleRankReducer } from '../../worker/step/gradient-reducer.ts';
import { runTraining } from '../../worker/step/run.ts';
import { programOf } from './program.ts';
import type { TestCase } from './test-case.ts';

export type Tensors = ReadonlyMap<string, ArrayLike<number>>;

/** Result of a run, on an engine or with the reference. */
export interface Outcome {
  losses: readonly number[];
  /** Gradients of the first step, by weight name. Omits those that were not observed. */
  gradients: Tensors;
  /** Final weights, by name. */
  weights: Tensors;
  /** Final validation metrics. */
  metrics: Readonly<Record<string, number>>;
}

export interface Trained extends Omit<Outcome, 'weights'> {
  /** Weights at each snapshot and at the end, by step count. */
  weightsAfter: ReadonlyMap<number, Tensors>;
  /** Deviations from the memory plan. */
  warnings: readonly string[];
}

export const allSteps = 5;
/** Steps between snapshots. All pending updates are applied before a snapshot. */
export const snapshotSteps = 2;

export const buildTestCase = (engine: Engine, testCase: TestCase): Promise<CompiledTraining> => {
  const { batchSize, microBatches = 1, seed, recycling, singleRank } = testCase;
  return buildTraining({
    program: programOf(testCase),
    parameters: {},
    batchSize: microBatches * batchSize,
    microBatchSize: batchSize,
    seed,
    recycling,
    singleRank,
    engine,
    // These models are so small that the XLA engine would never cut them.
    fixed: { forwardSegments: 1 + (seed % 3) },
  });
};

/** Trains like a single-rank worker. */
export async function train(training: CompiledTraining, steps = allSteps): Promise<Trained> {
  const losses: number[] = [];
  const warnings: string[] = [];
  const states: TrainingState[] = [];
  const gradients = new Map<string, Float32Array>();
  let metrics: Outcome['metrics'] = {};
  const { state } = await runTraining({
    training,
    reducer: recordingReducer(gradients, training),
    state: initialState(training),
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: snapshotSteps,
    clock: () => performance.now(),
    post: (message) => {
      if (message.kind === 'checkpoint') states.push(message.state);
      if (message.kind !== 'step') return;
      losses.push(message.loss ?? Number.NaN);
      if (message.warning !== undefined) warnings.push(message.warning);
    },
    stopAfter: () => undefined,
    reportValidation: async ({ measures }) => {
      metrics = aggregateMetrics([measures]);
      return { isBest: false };
    },
  });
  const names = new Set(training.graph.variables.map(({ name }) => name));
  const weightsOf = ({ tensors }: TrainingState): Tensors =>
    new Map(tensors.flatMap(({ name, data }) => (names.has(name) ? [[name, data]] : [])));
  const weightsAfter = new Map([...states, state].map((each) => [each.step, weightsOf(each)]));
  return { losses, gradients, weightsAfter, metrics, warnings };
}

/** A single-rank reducer that also copies the first gradient of every weight to `gradients`. */
function recordingReducer(gradients: Map<string, Float32Array>, training: CompiledTraining): GradientReducer {
  const { graph, buckets, request } = training;
  const reducer = singleRankReducer(training);
  const markReady = reducer.markReady.bind(reducer);
  const seen = new Set<string>();
  return Object.assign(reducer, {
    markReady(...[region, tensor]: Parameters<GradientReducer['markReady']>) {
      for (const { variable, first, offset, length } of buckets[region.bucket]?.parts ?? []) {
        const { name, kind, shape } = graph.variables[variable] as Variable;
        const isInRegion = offset >= region.offset && offset < region.offset + region.length;
        if (kind !== 'trained' || !isInRegion || seen.has(`${name} ${first}`)) continue;
        seen.add(`${name} ${first}`);
        const gradient = gradients.get(name) ?? new Float32Array(elementsOf(shape));
        const start = region.first + offset - region.offset;
        gradient.set(request.engine.read(tensor).subarray(start, start + length), first);
        gradients.set(name, gradient);
      }
      markReady(region, tensor);
    },
  });
}
