import type { TrainingState } from '../../checkpoint/state.ts';
import type { Training } from '../../compile/build.ts';
import { metricsOf } from '../../membership/aggregate.ts';
import type { FromCompute } from '../../rank/compute/messages.ts';
import { singleRankReducer } from '../loopback.ts';
import type { RunRequest } from '../messages.ts';
import { runTraining } from '../run.ts';

type Posted<K extends FromCompute['kind']> = Extract<FromCompute, { kind: K }>;

export interface TrainedAlone {
  finished: Posted<'finished'>;
  posted: FromCompute[];
  /** Of validation samples. */
  measured: { step: number; metrics: Readonly<Record<string, number>> }[];
}

/** For tests: trains for twelve steps as a group of one, with a checkpoint after every five. */
export async function trainAlone(training: Training, changes: Partial<RunRequest> = {}): Promise<TrainedAlone> {
  const posted: FromCompute[] = [];
  const measured: TrainedAlone['measured'] = [];
  const finished = await runTraining({
    training,
    sums: singleRankReducer(training),
    state: training.initial,
    rank: 0,
    worldSize: 1,
    steps: 12,
    checkpointEverySteps: 5,
    clock: () => performance.now(),
    post: (message) => posted.push(message),
    stopAfter: () => undefined,
    judge: async ({ step, measures }) => {
      measured.push({ step, metrics: metricsOf([measures]) });
      return { isBest: false };
    },
    ...changes,
  });
  return { finished, posted, measured };
}

export const postedOf = <K extends FromCompute['kind']>({ posted }: TrainedAlone, kind: K): Posted<K>[] =>
  posted.filter((message): message is Posted<K> => message.kind === kind);

/** A state as something that is equal only if every bit is. */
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
