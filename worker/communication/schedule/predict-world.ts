import { bucketBytes } from '../types.ts';
import { networkAdvice, type Remedies } from './advice.ts';
import { type AllReduceInputs, planAllReduce } from './plan.ts';
import {
  computeSecondsOf,
  lowerBoundForLink,
  type Operation,
  type PredictedStep,
  predictUpdate,
  scaled,
  withoutOverlap,
} from './predict-step.ts';
import { shardingOf } from './sharding.ts';

/** All times are per optimizer update. */
export interface PredictedWorld extends PredictedStep {
  worldSize: number;
  /** See {@link lowerBoundForLink}. With sharding, the longer of computation and communication. */
  lowerBoundSeconds: number;
  /** With FIFO order. */
  fifoSeconds: number;
  /** Without overlap of compute and communication. */
  serialSeconds: number;
  /** See {@link networkAdvice}. */
  advice: string | undefined;
}

/** Predicts an update, and its alternatives. */
export function predictWorld(
  operations: readonly Operation[],
  inputs: AllReduceInputs,
  remedies: Remedies,
): PredictedWorld {
  const { constants, worldSize, buckets } = inputs;
  const plan = planAllReduce(inputs);
  const fifo = { ...plan, order: 'FIFO' as const };
  const work = Map.groupBy(operations, (each) => ('layer' in each ? each.layer : 0));
  const layers = Array.from({ length: Math.max(...work.keys()) }, (_, at) => {
    const own = work.get(at + 1) ?? [];
    const backwardSeconds = computeSecondsOf(own.filter(({ kind }) => kind === 'backward'));
    const gradientBytes = buckets.reduce((sum, each) => sum + (each.layer === at + 1 ? bucketBytes(each) : 0), 0);
    return { forwardSeconds: computeSecondsOf(own) - backwardSeconds, backwardSeconds, gradientBytes };
  });
  return {
    ...predictUpdate(operations, plan, constants),
    worldSize,
    lowerBoundSeconds: shardingOf(buckets)
      ? Math.max(computeSecondsOf(operations), predictUpdate(scaled(operations, 0), plan, constants).seconds)
      : lowerBoundForLink(layers, plan, constants, computeSecondsOf(work.get(0) ?? [])),
    fifoSeconds: predictUpdate(operations, fifo, constants).seconds,
    serialSeconds: predictUpdate(withoutOverlap(operations), fifo, constants).seconds,
    advice: networkAdvice(operations, inputs, remedies),
  };
}
