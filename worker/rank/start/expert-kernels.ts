import type { IdentifiedBuild } from '../../compile/summary.ts';
import type { Member } from '../../membership/member.ts';
import type { ComputeLink } from '../compute/link.ts';

/**
 * Makes all ranks run their experts in the same way. Each rank has checked the Triton kernels on its own GPU. If only
 * some ranks have rejected them, all plan again without them. All ranks must call this function concurrently.
 */
export async function agreeOnExpertKernels(
  built: IdentifiedBuild,
  rank: number,
  member: Pick<Member, 'allGather'>,
  compute: Pick<ComputeLink, 'rebuildWithoutExpertKernels'>,
): Promise<IdentifiedBuild> {
  if (built.expertKernels === undefined) return built;
  const problems = await member.allGather('expertKernels', built.expertKernels.problem ?? '');
  const rejecting = problems.findIndex((problem) => problem !== '');
  if (rejecting < 0 || !problems.includes('')) return built;
  const rebuild = () => compute.rebuildWithoutExpertKernels(`on rank ${rejecting}, ${problems[rejecting]}`);
  // Rank 0 goes first, so that the other ranks get its plan and its executables.
  const ofRank0 = rank === 0 ? await rebuild() : undefined;
  await member.allGather('expertKernels', '');
  return ofRank0 ?? (await rebuild());
}
