import type { TrainingState } from '../../worker/checkpoint/state.ts';
import { buildTraining, type Training } from '../../worker/compile/build.ts';
import type { Engine } from '../../worker/engine/engine.ts';
import { fromStored } from '../../worker/engine/formats.ts';
import type { Variable } from '../../worker/graph/graph.ts';
import { metricsOf } from '../../worker/membership/aggregate.ts';
import type { GradientReducer } from '../../worker/step/gradient-reducer.ts';
import { singleRankReducer } from '../../worker/step/loopback.ts';
import { runTraining } from '../../worker/step/run.ts';
import type { Described } from './described.ts';
import { programOf } from './program.ts';

export type Tensors = ReadonlyMap<string, ArrayLike<number>>;

/** What a training came to, however it was computed. */
export interface Outcome {
  losses: readonly number[];
  /** Of the first step, by weight; without those that were not looked at. */
  gradients: Tensors;
  /** At the end, by weight. */
  weights: Tensors;
  /** Of the batch held out, at the end. */
  metrics: Readonly<Record<string, number>>;
}

export interface Trained extends Omit<Outcome, 'weights'> {
  /** By how many steps were done; of the snapshots and of the end. */
  weightsAfter: ReadonlyMap<number, Tensors>;
  /** What memory did that was not planned. */
  warnings: readonly string[];
}

/** Steps of a training. */
export const allSteps = 5;
/** Steps between snapshots, before which all sums are taken in. */
export const snapshotSteps = 2;

export const buildDescribed = (engine: Engine, described: Described): Promise<Training> => {
  const { batchSize, seed, recycling, alone } = described;
  return buildTraining({ program: programOf(described), parameters: {}, batchSize, seed, recycling, alone, engine });
};

/** Trains for some steps as a worker does that is alone. */
export async function train(training: Training, steps = allSteps): Promise<Trained> {
  const losses: number[] = [];
  const warnings: string[] = [];
  const states: TrainingState[] = [];
  const gradients = new Map<string, Float32Array>();
  let metrics: Outcome['metrics'] = {};
  const { state } = await runTraining({
    training,
    sums: noting(gradients, training),
    state: training.initial,
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: snapshotSteps,
    clock: () => performance.now(),
    post: (message) => {
      if (message.kind === 'snapshot') states.push(message.state);
      if (message.kind !== 'step') return;
      losses.push(message.loss ?? Number.NaN);
      if (message.warning !== undefined) warnings.push(message.warning);
    },
    stopAfter: () => undefined,
    judge: async ({ measures }) => {
      metrics = metricsOf([measures]);
      return { isBest: false };
    },
  });
  const names = new Set(training.graph.variables.map(({ name }) => name));
  const weightsOf = ({ tensors }: TrainingState): Tensors =>
    new Map(tensors.flatMap(({ name, data }) => (names.has(name) ? [[name, data]] : [])));
  const weightsAfter = new Map([...states, state].map((each) => [each.step, weightsOf(each)]));
  return { losses, gradients, weightsAfter, metrics, warnings };
}

/** The sums of a group of one; the first gradient of every weight is copied to `gradients`. */
function noting(gradients: Map<string, Float32Array>, training: Training): GradientReducer {
  const { graph, buckets, request } = training;
  const sums = singleRankReducer(training);
  const markReady = sums.markReady.bind(sums);
  return Object.assign(sums, {
    markReady(...[part, gradient]: Parameters<GradientReducer['markReady']>) {
      const own = buckets[part.bucket]?.parts.find(({ offset }) => offset === part.offset);
      const { name, kind, shape, stored = 'plain' } = graph.variables[own?.variable ?? -1] as Variable;
      if (kind === 'trained' && !gradients.has(name)) {
        gradients.set(name, fromStored(request.engine.read(gradient) as Float32Array, shape, stored));
      }
      markReady(part, gradient);
    },
  });
}
