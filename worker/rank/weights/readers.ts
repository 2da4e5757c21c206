import { existsSync } from 'node:fs';
import { realpath } from 'node:fs/promises';
import { resolve } from 'node:path';
import { jobIn } from '../../checkpoint/earlier-model.ts';
import { digestOf } from '../../data/opened-inputs.ts';
import { isS3 } from '../../io/storage/location.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { Member } from '../../membership/member.ts';
import type { Context } from '../context.ts';
import { placesOf } from './initial-weights.ts';
import type { ModelFiles } from './plan.ts';
import type { PretrainedFiles } from './pretrained-files.ts';

interface Search {
  member: Pick<Member, 'allGather'>;
  pretrained: PretrainedFiles;
  /** The name of the initial weights, as this rank's program gives it. */
  initialWeights: string | undefined;
  /** Whether this rank lacks rank 0's checkpoint volume. */
  isRemote: boolean;
}

/**
 * Returns, for each rank, whether its pod has the same `files` as rank 0. All ranks must call it concurrently, after
 * their downloads have ended. Throws WorkerError or StorageError on rank 0, which must have the files.
 */
export async function findReaders(context: Context, files: ModelFiles, search: Search): Promise<boolean[]> {
  const { member, pretrained } = search;
  // Wait for rank 0's download, because other pods may share its cache.
  await member.allGather('readers', '');
  const hasBaseModel = await compareBaseModels(context, search);
  const hasInitialWeights = () =>
    pretrained.source === undefined ? canReach(context, search) : hasBaseModel && pretrained.hasAdapter;
  const canRead = context.config.rank === 0 || (files === 'baseModel' ? hasBaseModel : hasInitialWeights());
  return (await member.allGather('readers', String(canRead))).map((answer) => answer === 'true');
}

/**
 * Whether this pod has the base model's files, and they are those of rank 0. Files with equal sizes and modification
 * times are assumed to be identical. Other files are compared by digest. The first rank of a pod looks for all.
 */
async function compareBaseModels({ config, log }: Context, { member, pretrained }: Search): Promise<boolean> {
  const { rank, worldSize, processesPerWorker } = config;
  const { source } = pretrained;
  if (worldSize === processesPerWorker) return true;
  const firstOfPod = rank - (rank % processesPerWorker);
  /** All-gathers the digest of `describe()`. A rank sends '' if `isAsked` is false or if it cannot read its files. */
  const compare = async (isAsked: boolean, describe: () => Promise<unknown>) => {
    const own = isAsked ? await describe().then(digestOf, (error: Error) => ignoreUnlessRank0(error)) : '';
    return await member.allGather('readers', own);
  };
  const ignoreUnlessRank0 = (error: Error) => {
    if (rank === 0) throw error;
    log.warn(`this pod cannot read ${source!.name}, so other pods send it the weights: ${error.message}`);
    return '';
  };
  const hasFiles = source !== undefined && rank === firstOfPod && (rank === 0 || pretrained.hasBaseModel);
  const versions = await compare(hasFiles, async () => await versionsOf(await pretrained.paths()));
  const isOtherCopy = versions.map((version) => version !== '' && version !== versions[0]);
  const needsDigest = hasFiles && (rank === 0 || isOtherCopy[rank]!);
  const digests = isOtherCopy.includes(true) ? await compare(needsDigest, () => pretrained.digests()) : [];
  const isSame = isOtherCopy[firstOfPod] ? digests[firstOfPod] === digests[0] : versions[firstOfPod] !== '';
  if (isOtherCopy[rank] && !isSame)
    log.warn(`the files of ${source!.name} in this pod differ from those of rank 0, whose weights all ranks use`);
  return isSame;
}

async function versionsOf(paths: readonly string[]): Promise<unknown[]> {
  return await Array.fromAsync(paths, async (path) => {
    const { bytes, modifiedMs } = (await defaultStorage.stat(isS3(path) ? path : await realpath(path))) ?? {};
    return [bytes, modifiedMs];
  });
}

/** Whether this pod can read a program's own `initialWeights`. A URL or a name on the Hub counts as readable. */
function canReach(context: Context, { initialWeights: name, isRemote }: Search): boolean {
  if (name === undefined) return false;
  if (jobIn(name) !== undefined) return !isRemote;
  if (name.startsWith('file:')) return existsSync(new URL(name));
  return !/^\.{0,2}\//.test(name) || existsSync(resolve(placesOf(context).program, name));
}
