/** The NCCL version code (23203 for 2.32.3), or the reason NCCL is unavailable. */
export type NcclProbe = { version: number } | { problem: string };

export const ncclAdvice =
  'run npx hayate install gpu, use the GPU worker image, or set HAYATE_NCCL_LIBRARY to a recent libnccl.so.2';

/** The oldest NCCL version that lets several ranks share a GPU. */
const minVersionForSharedGpu = 23_000;

export function describeNccl(probed: NcclProbe): string {
  if ('problem' in probed) return `multi-GPU training is unavailable: ${probed.problem}; ${ncclAdvice}`;
  const { version } = probed;
  const own = versionText(version);
  if (version >= minVersionForSharedGpu) return `${own}, supports multi-GPU training`;
  return `${own}, supports multi-GPU training; GPU sharing needs ${versionText(minVersionForSharedGpu)} or newer`;
}

export function versionText(version: number): string {
  return [Math.floor(version / 10_000), Math.floor((version % 10_000) / 100), version % 100].join('.');
}
