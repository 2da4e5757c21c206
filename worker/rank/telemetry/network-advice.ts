import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { maxWaitedShare, networkAdvice } from '../../communication/schedule/advice.ts';
import { nodeBitsPerSecond } from '../../communication/schedule/cost.ts';
import { computeSecondsOf } from '../../communication/schedule/predict-step.ts';
import { secondsIn } from '../../communication/timeline/delay-breakdown.ts';
import { type RecordedStep, withMeasuredTimes } from '../../communication/timeline/recorded-step.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import { remediesOf } from '../../compile/update-operations.ts';
import { formatBitRate } from '../../format.ts';
import type { DeviceSchedule } from '../../step/gradient-reducer.ts';

/** A measured bandwidth within this factor of the assumed one is not reported, since one measurement is noisy. */
const toleratedBandwidthFactor = 2;

/** Returns advice if `memory.sharding: Auto` assumed a network that is much faster or slower than the measured one. */
export function bandwidthAdvice(
  { plannedBitsPerSecond, sharding }: Pick<BuildSummary, 'plannedBitsPerSecond' | 'sharding'>,
  { plan, constants }: DeviceSchedule,
): string | undefined {
  if (plannedBitsPerSecond === undefined || plan.worldSize <= plan.ranksPerHost) return undefined;
  const bitsPerSecond = nodeBitsPerSecond(constants, plan);
  const isSlower = toleratedBandwidthFactor * bitsPerSecond < plannedBitsPerSecond;
  const isFaster = bitsPerSecond > toleratedBandwidthFactor * plannedBitsPerSecond;
  // A faster network is only a reason to shard less, which an unsharded job cannot do.
  if (!isSlower && !(isFaster && sharding !== 'None')) return undefined;
  const rate = formatBitRate(bitsPerSecond);
  return (
    `memory.sharding: Auto assumed ${formatBitRate(plannedBitsPerSecond)} per node, but ${rate} were measured. ` +
    `With communication.bandwidth: ${rate.replace(' ', '')}, it may choose a faster plan.`
  );
}

export function waitingAdvice(
  {
    operations,
    engine,
    canDouble = { nodes: true, batch: true },
  }: Pick<BuildSummary, 'operations' | 'engine' | 'canDouble'>,
  { plan, constants }: DeviceSchedule,
  steps: readonly RecordedStep[],
  { algorithm }: Pick<WorkerConfig['communication'], 'algorithm'>,
): string | undefined {
  const measured = withMeasuredTimes(operations, steps);
  // The network speed was measured once, before training, and the network may have been slow only at that time. So give
  // advice only if the last recorded step also spent much of its time waiting for communication.
  const waitedSeconds = secondsIn(steps[steps.length - 1]!, ['wait']);
  if (waitedSeconds <= maxWaitedShare * (waitedSeconds + computeSecondsOf(measured))) return undefined;
  const device = constants.allReduceTimes ? 'gpu' : 'cpu';
  return networkAdvice(measured, { ...plan, constants, algorithm, device }, remediesOf(engine === 'xla'), canDouble);
}
