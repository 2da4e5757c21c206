import type { AllReducePlan, Bucket, LinkConstants } from '../types.ts';
import { type Cause, expectedCauses, policyOf } from './causes.ts';
import type { AlgorithmSetting } from './choose.ts';
import { planAllReduce } from './plan.ts';
import { type Layer, type Policy, type PredictedStep, predictStep } from './predict-step.ts';

/** A training whose steps are predicted for any number of ranks. */
export interface Predictable {
  layers: readonly Layer[];
  buckets: readonly Bucket[];
  constants: LinkConstants;
  /** See {@link planAllReduce}. */
  ranksPerHost?: number;
  order: AllReducePlan['order'];
  algorithm: AlgorithmSetting;
  /** See {@link planAllReduce}. */
  computeThreadBytes?: number;
  chunkBytes?: number;
}

export interface PredictedWorld extends PredictedStep {
  worldSize: number;
  /** See shortestOver in predict-step.ts. */
  shortestSeconds: number;
  /** What adds most to the shortest step; undefined if all causes together add less than 1 %. */
  cause: Cause | undefined;
  /** Time of a step in which buckets are exchanged in the order in which they are ready. */
  fifoSeconds: number;
  /** Time of a step in which nothing is computed while gradients are exchanged. */
  serialSeconds: number;
}

/** Predicts the steps of a training with `worldSize` ranks. */
export function predictWorld(training: Predictable, worldSize: number): PredictedWorld {
  const { layers, constants } = training;
  const plan = planAllReduce({ ...training, worldSize });
  const step = predictStep(layers, plan, constants, policyOf(plan));
  const { shortestSeconds, causes } = expectedCauses(layers, plan, constants);
  const [largest] = (Object.entries(causes) as [Cause, number][]).toSorted(([, a], [, b]) => b - a);
  const secondsBy = (other: Policy) => predictStep(layers, plan, constants, other).seconds;
  return {
    ...step,
    worldSize,
    shortestSeconds,
    cause: step.seconds > 1.01 * shortestSeconds ? largest?.[0] : undefined,
    fifoSeconds: secondsBy('fifo'),
    serialSeconds: secondsBy('serial'),
  };
}
