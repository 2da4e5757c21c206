import type { AllReducePlan, LinkConstants } from '../types.ts';
import { withoutLatency } from './cost.ts';
import { type Layer, lowerBoundForLink, type Policy, predictStep, type StepOptions } from './predict-step.ts';

/**
 * Reasons why a step exceeds the lower bound:
 * - `latency`: per-message latency and CPU overhead
 * - `reduction`: time spent summing gradients
 * - `order`: the order in which buckets are sent, or an update that needs all of them
 * - `algorithm`: one-shot and recursive doubling send more bytes than two-shot
 * - `bucketing`: a bucket is sent only once its last gradient is ready
 */
export type DelayCause = 'latency' | 'reduction' | 'order' | 'algorithm' | 'bucketing';

export interface PredictedDelays {
  /** See {@link lowerBoundForLink}. */
  lowerBoundSeconds: number;
  /** Seconds per cause. They sum to the predicted step time minus the lower bound. */
  causes: Readonly<Record<DelayCause, number>>;
}

/** Attributes the predicted delay by removing one cause at a time until only the lower bound remains. */
export function predictDelays(
  layers: readonly Layer[],
  plan: AllReducePlan,
  constants: LinkConstants,
  { betweenSeconds = 0, launches }: Omit<StepOptions, 'secondsOf'> = {},
): PredictedDelays {
  const policy = policyOf(plan);
  const noMessages = withoutLatency(constants);
  const bandwidthOnly = { ...noMessages, gammaSecondsPerByte: 0 };
  const buckets = plan.buckets.map((bucket) =>
    bucket.collective === 'nccl' ? bucket : { ...bucket, collective: 'two-shot' as const },
  );
  const best = { ...plan, awaitsAll: false };
  const options = { betweenSeconds, launches };
  const predicted = predictStep(layers, plan, constants, policy, options).seconds;
  const withoutMessages = predictStep(layers, plan, noMessages, policy, options).seconds;
  const withoutReduction = predictStep(layers, plan, bandwidthOnly, policy, options).seconds;
  const inBestOrder = predictStep(layers, best, bandwidthOnly, 'scheduled', { betweenSeconds }).seconds;
  const withFewestBytes = predictStep(layers, { ...best, buckets }, bandwidthOnly, 'scheduled', {
    betweenSeconds,
  }).seconds;
  const lowerBoundSeconds = lowerBoundForLink(layers, plan, constants, betweenSeconds);
  return {
    lowerBoundSeconds,
    causes: {
      latency: predicted - withoutMessages,
      reduction: withoutMessages - withoutReduction,
      order: withoutReduction - inBestOrder,
      algorithm: inBestOrder - withFewestBytes,
      bucketing: withFewestBytes - lowerBoundSeconds,
    },
  };
}

export function policyOf({ order }: Pick<AllReducePlan, 'order'>): Policy {
  return order === 'Priority' ? 'scheduled' : 'fifo';
}
