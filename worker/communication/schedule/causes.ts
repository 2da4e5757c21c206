import type { AllReducePlan, LinkConstants } from '../types.ts';
import { type Layer, type Policy, predictStep, shortestOver } from './predict-step.ts';

/**
 * Why a step takes longer than the shortest possible one: latency and handling of messages; adding; the order of the
 * exchange; one-shot and recursive doubling, which send more bytes than two-shot; and buckets, since they leave only
 * with the last of their gradients.
 */
export type Cause = 'messages' | 'adding' | 'order' | 'gathering' | 'buckets';

export interface ExpectedCauses {
  /** See {@link shortestOver}. */
  shortestSeconds: number;
  /** Seconds that each cause adds to the predicted step. Together they are all that it takes beyond the shortest. */
  causes: Readonly<Record<Cause, number>>;
}

/** Removes one cause after another from the predicted step, until only the shortest possible step is left. */
export function expectedCauses(
  layers: readonly Layer[],
  plan: AllReducePlan,
  constants: LinkConstants,
  betweenSeconds = 0,
): ExpectedCauses {
  const policy = policyOf(plan);
  const noMessages = { ...constants, alphaSeconds: 0, overheadSeconds: 0 };
  const bytesAlone = { ...noMessages, gammaSecondsPerByte: 0 };
  const split = { ...plan, buckets: plan.buckets.map((bucket) => ({ ...bucket, collective: 'two-shot' as const })) };
  const options = { betweenSeconds };
  const predicted = predictStep(layers, plan, constants, policy, options).seconds;
  const withoutMessages = predictStep(layers, plan, noMessages, policy, options).seconds;
  const withoutAdding = predictStep(layers, plan, bytesAlone, policy, options).seconds;
  const inBestOrder = predictStep(layers, plan, bytesAlone, 'scheduled', options).seconds;
  const withFewestBytes = predictStep(layers, split, bytesAlone, 'scheduled', options).seconds;
  const shortestSeconds = shortestOver(layers, plan, constants, betweenSeconds);
  return {
    shortestSeconds,
    causes: {
      messages: predicted - withoutMessages,
      adding: withoutMessages - withoutAdding,
      order: withoutAdding - inBestOrder,
      gathering: inBestOrder - withFewestBytes,
      buckets: withFewestBytes - shortestSeconds,
    },
  };
}

export function policyOf({ order }: Pick<AllReducePlan, 'order'>): Policy {
  return order === 'Priority' ? 'scheduled' : 'fifo';
}
