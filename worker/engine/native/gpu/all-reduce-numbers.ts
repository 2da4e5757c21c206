import type { DevicePlan } from '../../../communication/device/plan.ts';
import type { DeviceStep } from '../../../communication/device/steps.ts';

/**
 * Writes a plan as numbers for the addon, see addon/gpu/all_reduce/plan.cc. For each bucket: its stream, its number of elements, its number
 * of steps, and the steps. For each step: its number of messages, and the messages; or 0, and what is added.
 */
export function allReduceNumbers({ buckets }: DevicePlan): Float64Array {
  return Float64Array.from(
    buckets.flatMap(({ stream, elements, steps }) => [
      stream === 'urgent' ? 0 : 1,
      elements,
      steps.length,
      ...steps.flatMap(numbersOf),
    ]),
  );
}

function numbersOf(step: DeviceStep): number[] {
  if (step.kind === 'add') return [0, step.offset, step.length, step.others, step.before, step.stride];
  return [
    step.messages.length,
    ...step.messages.flatMap(({ kind, peer, place, offset, length }) => [
      kind === 'send' ? 1 : 0,
      peer,
      place === 'bucket' ? 1 : 0,
      offset,
      length,
    ]),
  ];
}
