import { formatBytes } from '../../format.ts';
import { type Candidate, describeCandidate, updateSeconds } from './estimate.ts';

/** What was chosen, and why. */
export function describeChoice(budgetBytes: number, fastest: Candidate, chosen: Candidate): string {
  const percent = Math.max(0, Math.round(100 * (updateSeconds(chosen) / updateSeconds(fastest) - 1)));
  const need = fastest.deviceBytes > budgetBytes ? `about ${formatBytes(fastest.deviceBytes)}` : 'more once compiled';
  return (
    `to fit the memory budget of ${formatBytes(budgetBytes)}: ${describeCandidate(chosen)}; ` +
    `an estimated ${percent} % slower than the fastest plan, which needs ${need}`
  );
}

/** A change to a job that lowers its peak by up to `savedBytes`. */
export interface Remedy {
  advice: string;
  savedBytes: number;
}

export interface Refusal {
  smallest: Pick<Candidate, 'deviceBytes' | 'residentBytes'>;
  budgetBytes: number;
  /** The limit of a GPU's allocator, or infinity. */
  capacityBytes: number;
  isEstimate: boolean;
  remedies: readonly Remedy[];
}

/** If no change is enough alone, those are named that save at least this share of what is missing. */
const minPartialSaving = 0.1;

/** Names the remedies that can make the job fit, and no others. */
export function describeRefusal({ smallest, budgetBytes, capacityBytes, isEstimate, remedies }: Refusal): string {
  const { deviceBytes, residentBytes } = smallest;
  const quantity =
    deviceBytes < 2 ** 24 ? `${Math.ceil(deviceBytes / 2 ** 10)}Ki` : `${Math.ceil(deviceBytes / 2 ** 20)}Mi`;
  const moreMemory =
    deviceBytes > capacityBytes
      ? `a rank can allocate at most ${formatBytes(capacityBytes)}, so use a larger GPU`
      : 'raise memory.budget';

  const missingBytes = deviceBytes - budgetBytes;
  const advice = remedies.filter(({ savedBytes }) => savedBytes >= missingBytes).map((remedy) => remedy.advice);
  const partial = remedies.filter(({ savedBytes }) => savedBytes >= minPartialSaving * missingBytes);
  const isCombinationEnough = partial.reduce((sum, { savedBytes }) => sum + savedBytes, 0) >= missingBytes;
  if (advice.length === 0 && isCombinationEnough) advice.push(partial.map((remedy) => remedy.advice).join(' and '));
  return (
    `no plan fits the memory budget of ${formatBytes(budgetBytes)}; the smallest feasible budget is ` +
    `${isEstimate ? 'an estimated ' : ''}${quantity}, of which weights and optimizer state take ` +
    `${formatBytes(residentBytes)}; ${[moreMemory, ...advice].join(', or ')}`
  );
}
