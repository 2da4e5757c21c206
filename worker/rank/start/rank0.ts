import type { ExecutableStore } from '../../engine/engine.ts';
import type { Rank0Questions } from '../../io/hub/rank0.ts';
import type { Member } from '../../membership/member.ts';
import { RecoveryPeer } from '../../membership/recovery/service.ts';
import { describeFolder } from '../../models/hugging-face/folder-description.ts';
import type { Attempt } from '../attempt.ts';
import { earlierModelRequest } from '../state/initial-weights.ts';
import { openPinnedRevisions } from '../state/restore.ts';
import { cacheDirectory, openPeerStore, openRank0Store } from './executables.ts';

/** What rank 0 decides or computes once for all ranks, and a thread needs to build its model. */
export interface Rank0 extends Rank0Questions {
  executables: ExecutableStore;
}

/** Rank 0's answers, for its own threads and for the other ranks. */
export function localRank0(attempt: Attempt): Rank0 {
  const { config, log, retained, failure } = attempt;
  const pinRevision = openPinnedRevisions(attempt);
  // A folder is read once, so that all ranks and threads see the same files.
  const folders = new Map<string, Promise<string>>();
  const describe = async (name: string) => JSON.stringify(await describeFolder(name, earlierModelRequest(attempt)));
  const [address] = config.replacement?.survivors ?? [];
  const survivor = address === undefined ? undefined : new RecoveryPeer(address, retained.credentials);
  return {
    pinRevision: (revision, proposed) => failure.race(pinRevision(revision, proposed)),
    describeFolder: (name) => {
      if (!folders.has(name)) folders.set(name, describe(name));
      return folders.get(name)!;
    },
    executables: openRank0Store(cacheDirectory(attempt), (message) => log.warn(message), survivor),
  };
}

/** The same answers on another rank. They arrive once `member` has joined. */
export function remoteRank0({ log, failure }: Attempt, member: Member): Rank0 {
  return {
    pinRevision: (revision, proposed) => failure.race(member.pinRevision(revision, proposed)),
    describeFolder: (name) => failure.race(member.describeFolder(name)),
    executables: openPeerStore(member, (message) => log.warn(message)),
  };
}
