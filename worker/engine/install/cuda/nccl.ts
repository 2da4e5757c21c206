/** Needed only for multi-GPU training. */
export const ncclLibrary = 'libnccl.so.2';

/** The NCCL version code (23203 for 2.32.3), or the reason NCCL is unavailable. */
export type NcclProbe = { version: number } | { problem: string };

export const ncclAdvice =
  'run npx hayate native gpu, or use a worker image for GPUs, and keep other versions out of LD_LIBRARY_PATH';

/** The oldest version with which several ranks can share a GPU. */
const oldestForSharing = 23_000;

/** Describes the NCCL version and the features it supports. */
export function ncclSentence(probed: NcclProbe): string {
  if ('problem' in probed) return `several GPUs cannot train together: ${probed.problem}; ${ncclAdvice}`;
  const { version } = probed;
  const own = versionText(version);
  if (version >= oldestForSharing) return `${own}, for several GPUs`;
  return `${own}, for several GPUs; ranks that share one need ${versionText(oldestForSharing)} or newer`;
}

function versionText(version: number): string {
  return [Math.floor(version / 10_000), Math.floor((version % 10_000) / 100), version % 100].join('.');
}
