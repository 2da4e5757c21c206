import type { TrainingState } from '../../checkpoint/state.ts';
import type { CompiledTraining } from '../../compile/build.ts';
import { initialState } from '../../compile/testing/initial-state.ts';
import { aggregateMetrics } from '../../membership/aggregate.ts';
import type { FromCompute } from '../../rank/compute/messages.ts';
import { singleRankReducer } from '../gradient-reducer.ts';
import type { RunRequest } from '../messages.ts';
import { runTraining } from '../run.ts';

type Posted<K extends FromCompute['kind']> = Extract<FromCompute, { kind: K }>;

export interface SingleRankResult {
  finished: Posted<'finished'>;
  posted: FromCompute[];
  /** Validation results. */
  measured: { step: number; metrics: Readonly<Record<string, number>> }[];
}

/** Trains a single rank for twelve steps, with a checkpoint every five. */
export async function trainSingleRank(
  training: CompiledTraining,
  changes: Partial<RunRequest> = {},
): Promise<SingleRankResult> {
  const posted: FromCompute[] = [];
  const measured: SingleRankResult['measured'] = [];
  const finished = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: initialState(training),
    rank: 0,
    worldSize: 1,
    steps: 12,
    checkpointEverySteps: 5,
    clock: () => performance.now(),
    post: (message) => posted.push(message),
    stopAfter: () => undefined,
    reportValidation: async ({ step, measures }) => {
      measured.push({ step, metrics: aggregateMetrics([measures]) });
      return { isBest: false };
    },
    ...changes,
  });
  return { finished, posted, measured };
}

export const postedOf = <K extends FromCompute['kind']>({ posted }: SingleRankResult, kind: K): Posted<K>[] =>
  posted.filter((message): message is Posted<K> => message.kind === kind);

/** Converts a state for bitwise comparison with deepEqual. */
export function bits({ step, tensors }: TrainingState): unknown {
  return {
    step,
    tensors: tensors.map(({ name, shape, data }) => [
      name,
      shape,
      Buffer.from(data.buffer, data.byteOffset, data.byteLength).toString('hex'),
    ]),
  };
}
