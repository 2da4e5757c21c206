import { planBuckets, type TrainedVariable } from '../../../worker/communication/schedule/buckets.ts';
import type { AlgorithmSetting } from '../../../worker/communication/schedule/choose.ts';
import { planAllReduce, sizes } from '../../../worker/communication/schedule/plan.ts';
import type { AllReducePlan, Bucket, LinkConstants } from '../../../worker/communication/types.ts';

/** Ways to share gradients in a step, from the simplest to that of Hayate. */
export const policyNames = ['serial', 'serial-auto', 'ddp', 'fifo', 'scheduled'] as const;
export type PolicyName = (typeof policyNames)[number];

export interface Policy {
  /** One sentence for people. */
  description: string;
  buckets: 'ours' | 'ddp';
  algorithm: AlgorithmSetting;
  order: AllReducePlan['order'];
  /** Whether each bucket leaves when it is complete, or all leave after the backward pass. */
  leaves: 'when ready' | 'after backward';
  /** Whether each layer of the next forward pass waits for its own sum, or the pass begins when all sums are there. */
  awaits: 'each' | 'all';
}

export const policies: Readonly<Record<PolicyName, Policy>> = {
  serial: {
    description: 'one-shot of everything between the backward pass and the next forward pass',
    buckets: 'ours',
    algorithm: 'OneShot',
    order: 'FIFO',
    leaves: 'after backward',
    awaits: 'all',
  },
  'serial-auto': {
    description: 'the same, but each bucket by the collective that suits its size',
    buckets: 'ours',
    algorithm: 'Auto',
    order: 'FIFO',
    leaves: 'after backward',
    awaits: 'all',
  },
  ddp: {
    description: 'as PyTorch DDP: two-shot of buckets of 1 and 25 MiB during the backward pass, all awaited after it',
    buckets: 'ddp',
    algorithm: 'TwoShot',
    order: 'FIFO',
    leaves: 'when ready',
    awaits: 'all',
  },
  fifo: {
    description: 'in the order in which gradients are ready; each layer of the next forward pass waits for its own',
    buckets: 'ours',
    algorithm: 'Auto',
    order: 'FIFO',
    leaves: 'when ready',
    awaits: 'each',
  },
  scheduled: {
    description: 'as Hayate trains: what the next forward pass needs first goes first',
    buckets: 'ours',
    algorithm: 'Auto',
    order: 'Priority',
    leaves: 'when ready',
    awaits: 'each',
  },
};

/**
 * Plans the exchange for a policy.
 * @param scale factor by which the variables were made smaller; DDP's buckets shrink with them
 */
export function planPolicy(
  { buckets, algorithm, order }: Policy,
  variables: readonly TrainedVariable[],
  { worldSize, constants, scale }: { worldSize: number; constants: LinkConstants; scale: number },
): AllReducePlan {
  return planAllReduce({
    buckets: buckets === 'ddp' ? ddpBuckets(variables, scale) : planBuckets(variables),
    worldSize,
    constants,
    order,
    algorithm,
    ...sizes.cpu,
  });
}

/**
 * PyTorch fills buckets from the last variable to the first, and closes one when it has reached its size: 1 MiB for the first, 25 MiB for the others
 * (torch/csrc/distributed/c10d/reducer.cpp, compute_bucket_assignment_by_size).
 */
function ddpBuckets(variables: readonly TrainedVariable[], scale: number): Bucket[] {
  const groups: TrainedVariable[][] = [];
  let filledBytes = Infinity;
  for (const variable of variables.toReversed()) {
    const limitBytes = scale * (groups.length === 1 ? 1 : 25) * 2 ** 20;
    if (filledBytes >= limitBytes) {
      groups.push([]);
      filledBytes = 0;
    }
    groups.at(-1)?.push(variable);
    filledBytes += 4 * variable.elements;
  }
  return groups.toReversed().map((group, id) => {
    const elements = group.reduce((sum, variable) => sum + variable.elements, 0);
    return { id, layer: Math.min(...group.map(({ layer }) => layer)), elements, parts: [] };
  });
}
