import { usesExpertKernels } from '../engine/grouped-blocks.ts';
import type { Graph } from '../graph/graph.ts';
import type { PlanTarget } from './plan-target.ts';
import type { BuildSummary } from './summary.ts';

/** A Triton kernel of the plan has failed its check on this GPU. The message says how. */
export class ExpertKernelsFailure extends Error {}

/** The start of the note that the user sees if the Triton kernels have been rejected. */
export const expertFallback = 'experts fall back from their own kernels to ops that take more time and memory';

export function describeExpertFallback({ compiler }: PlanTarget): string[] {
  const problem = compiler?.expertKernels?.problem;
  if (problem === undefined) return [];
  return [`${expertFallback}: ${problem}. Set HAYATE_EXPERT_KERNELS=off to plan for those ops from the start`];
}

/** Whether the result is undefined depends only on the job, so it is the same on all ranks. */
export function expertKernelsOf({ nodes }: Graph, { compiler }: PlanTarget): BuildSummary['expertKernels'] {
  const hasExperts = nodes.some(({ kernel }) => kernel === 'GroupedLinear');
  if (!hasExperts || !compiler || !usesExpertKernels({ ...compiler.settings, expertKernels: true })) return undefined;
  if (usesExpertKernels(compiler.settings)) return { problem: undefined };
  return { problem: compiler.expertKernels?.problem ?? 'HAYATE_EXPERT_KERNELS is off' };
}
