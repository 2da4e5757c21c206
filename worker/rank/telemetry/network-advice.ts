import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { maxWaitedShare, networkAdvice } from '../../communication/schedule/advice.ts';
import { nodeBitsPerSecond } from '../../communication/schedule/cost.ts';
import { computeSecondsOf } from '../../communication/schedule/predict-step.ts';
import { secondsIn } from '../../communication/timeline/delay-breakdown.ts';
import { type RecordedStep, withMeasuredTimes } from '../../communication/timeline/recorded-step.ts';
import { isBetter } from '../../compile/budget/estimate.ts';
import type { BuildSummary, ComparedPlan } from '../../compile/summary.ts';
import { remediesOf, timeOfUpdate } from '../../compile/update-operations.ts';
import { formatBitRate } from '../../format.ts';
import type { DeviceSchedule } from '../../step/gradient-reducer.ts';

/** Returns advice if `memory.sharding: Auto` would have chosen another strategy at the measured bandwidth. */
export function bandwidthAdvice(
  { shardingComparison }: Pick<BuildSummary, 'shardingComparison'>,
  { plan, constants }: DeviceSchedule,
): string | undefined {
  if (shardingComparison === undefined) return undefined;
  const bitsPerSecond = nodeBitsPerSecond(constants, plan);
  const machine = { ...shardingComparison.machine, link: { ...shardingComparison.machine.link, bitsPerSecond } };
  const onMeasuredLink = ({ candidate, terms }: ComparedPlan) => ({ ...candidate, ...timeOfUpdate(terms, machine) });
  const chosen = onMeasuredLink(shardingComparison.chosen);
  const other = onMeasuredLink(shardingComparison.alternative);
  if (!isBetter(other, chosen, machine)) return undefined;
  const rate = formatBitRate(bitsPerSecond);
  return (
    `At the measured ${rate} per node, memory.sharding: Auto would choose ${other.strategy.sharding} instead of ` +
    `${chosen.strategy.sharding}; set communication.bandwidth: ${rate.replace(' ', '')}.`
  );
}

export function waitingAdvice(
  { operations, engine }: Pick<BuildSummary, 'operations' | 'engine'>,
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
  return networkAdvice(measured, { ...plan, constants, algorithm, device }, remediesOf(engine === 'xla'));
}
