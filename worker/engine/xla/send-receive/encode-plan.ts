import type { DevicePlan } from '../../../communication/device/plan.ts';
import type { DeviceStep } from '../../../communication/device/steps.ts';

/**
 * Encodes a plan for ../addon/send_receive/plan.cc. A bucket is its stream, element count, step count and steps. A
 * transfer step is its message count and messages. A reduction step is 0 followed by its fields.
 */
export function encodePlan({ buckets }: DevicePlan): Float64Array {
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
