import { type DelayCause, policyOf, predictDelays } from './delay-causes.ts';
import { type AllReduceInputs, planAllReduce } from './plan.ts';
import { type Layer, type Policy, type PredictedStep, predictStep } from './predict-step.ts';

/** Inputs for predicting the step time at any world size. */
export interface ScalingInputs extends Omit<AllReduceInputs, 'worldSize'> {
  layers: readonly Layer[];
}

export interface PredictedWorld extends PredictedStep {
  worldSize: number;
  /** See lowerBoundForLink in predict-step.ts. */
  lowerBoundSeconds: number;
  /** The dominant cause of delay, or undefined if the step is within 1 % of the lower bound. */
  cause: DelayCause | undefined;
  /** Step time with FIFO order. */
  fifoSeconds: number;
  /** Step time without overlap of compute and communication. */
  serialSeconds: number;
}

/** Predicts the step time with `worldSize` ranks. */
export function predictWorld(training: ScalingInputs, worldSize: number): PredictedWorld {
  const { layers, constants } = training;
  const plan = planAllReduce({ ...training, worldSize });
  const step = predictStep(layers, plan, constants, policyOf(plan));
  const { lowerBoundSeconds, causes } = predictDelays(layers, plan, constants);
  const [largest] = (Object.entries(causes) as [DelayCause, number][]).toSorted(([, a], [, b]) => b - a);
  const secondsBy = (other: Policy) => predictStep(layers, plan, constants, other).seconds;
  return {
    ...step,
    worldSize,
    lowerBoundSeconds,
    cause: step.seconds > 1.01 * lowerBoundSeconds ? largest?.[0] : undefined,
    fifoSeconds: secondsBy('fifo'),
    serialSeconds: secondsBy('serial'),
  };
}
