import { randomUUID } from 'node:crypto';
import { z } from 'zod';
import { readJson } from '../checkpoint/file.ts';
import { attemptDirectory } from '../checkpoint/job-directory.ts';
import { probeName, type ShardWriters } from '../checkpoint/shard-files.ts';
import { hasShardedWeights, type StateLayout, shardCount } from '../checkpoint/state-buffer.ts';
import { rankNames } from '../format.ts';
import { RemoteFiles, serveFiles } from '../membership/files.ts';
import { isS3, joinLocation } from '../storage/location.ts';
import type { FileAccess } from '../storage/storage.ts';
import { codeOf, storageError } from '../storage/storage-error.ts';
import type { Context } from './context.ts';
import type { Group } from './group.ts';
import { jobStorage } from './job-storage.ts';
import { checkpointDirectory } from './restore.ts';
import type { Retained } from './retained.ts';
import { WorkerError } from './termination.ts';

export const sharedStorageAdvice =
  'set checkpoint.directory to an s3:// URL, or to an absolute path on a ReadWriteMany volume of workers.template';

/** The ranks of a job whose state is sharded, as they save and restore it together. See ADR 35. */
export interface ShardGroup extends ShardWriters {
  /** checkpoint.directory, as rank 0 resolves it. */
  directory: string;
  /** This rank reaches `directory` only through rank 0. */
  isRemote?: boolean;
  /** Rejects the pending file operations. */
  close: () => void;
}

/**
 * Finds out which ranks see the storage of rank 0. The others reach their shard files through rank 0, which is too slow
 * for weights that need several pods. All ranks must call it concurrently.
 * @throws WorkerError on rank 0 if such weights have no shared storage; StorageError
 */
export async function openShardGroup(
  context: Context,
  { group, retained, onFailure }: { group: Group; retained: Retained; onFailure: (error: unknown) => void },
  layout: StateLayout,
): Promise<ShardGroup> {
  const { config, log } = context;
  const { rank, job, processesPerWorker } = config;
  const storage = jobStorage(context);
  const allGather: ShardGroup['allGather'] = (channel, value) => group.member.allGather(channel, value);
  const { directory, remoteRanks } = await probeStorage(context, allGather);
  const direct = { rank, allGather, directory, files: storage, close() {} };
  if (rank === 0 && remoteRanks.length > 0) {
    const problem = `${rankNames(remoteRanks)} cannot write to checkpoint.directory (${directory}) of rank 0`;
    if (hasShardedWeights(layout) && shardCount(layout)! > processesPerWorker) {
      const message = `the weights are sharded across pods, but ${problem}; ${sharedStorageAdvice}`;
      throw new WorkerError({ class: 'configuration', reason: 'StorageNotShared', message, blamedRank: 0 });
    }
    log.info(`${problem}, so their shards pass through rank 0; for faster checkpoints, ${sharedStorageAdvice}`);
    const onRead = () => group.coordinator?.restartStartupTimeout();
    const close = serveFiles(retained.control!.server, { directory, attempt: job.attempt, storage, onRead });
    return { ...direct, close };
  }
  if (!remoteRanks.includes(rank)) return direct;
  const remote = new RemoteFiles(group.rank0()!, group.credentials, job.attempt, (why) => {
    const message = `could not reach the checkpoint files of rank 0: ${why}`;
    onFailure(new WorkerError({ class: 'peerLost', reason: 'PeerLost', message, blamedRank: 0 }));
  });
  // checkpoint.resumeFrom may be in S3.
  const at = (file: string): FileAccess => (isS3(file) ? storage : remote);
  const files: FileAccess = {
    stat: (file) => at(file).stat(file),
    read: (file, offset, target) => at(file).read(file, offset, target),
    write: (file, content) => at(file).write(file, content),
  };
  return { ...direct, files, isRemote: true, close: () => remote.close() };
}

/** Rank 0 writes a random token. A rank shares its volume if it reads that token at the same path, and can write. */
async function probeStorage(
  context: Context,
  allGather: ShardGroup['allGather'],
): Promise<{ directory: string; remoteRanks: number[] }> {
  const { rank, worldSize, processesPerWorker, job } = context.config;
  const [own, storage] = [checkpointDirectory(context), jobStorage(context)];
  if (isS3(own) || worldSize === processesPerWorker) return { directory: own, remoteRanks: [] };
  const attemptPath = attemptDirectory({ directory: own, jobUid: job.uid, attempt: job.attempt });
  const probe = joinLocation(attemptPath, probeName);
  const fail = (cause: unknown): never => {
    throw storageError(attemptPath, 'store checkpoints', cause);
  };
  const token = JSON.stringify([own, randomUUID()]);
  if (rank === 0) await storage.write(probe, [Buffer.from(token)]).catch(fail);
  const [offered = ''] = await allGather('probe', rank === 0 ? token : '');
  const [directory, expected] = JSON.parse(offered) as [string, string];
  const isShared = async () => {
    if (own !== directory || (await readJson(probe, z.array(z.string()), storage))?.[1] !== expected) return false;
    await storage.write(`${probe}-${rank}`, []);
    await storage.remove(`${probe}-${rank}`);
    return true;
  };
  const isDenied = (error: Error) => ['EACCES', 'EPERM', 'EROFS'].includes(codeOf(error.cause ?? error) ?? '');
  const sees = await isShared().catch((error: Error) => (isDenied(error) ? false : fail(error)));
  const answers = await allGather('probe', String(sees));
  if (rank === 0) await storage.remove(probe).catch(fail);
  return { directory, remoteRanks: [...answers.keys()].filter((each) => each > 0 && answers[each] !== 'true') };
}
