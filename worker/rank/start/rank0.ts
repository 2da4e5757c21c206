import type { ExecutableStore } from '../../engine/engine.ts';
import type { Rank0Questions } from '../../io/hub/rank0.ts';
import type { Member } from '../../membership/member.ts';
import { RecoveryPeer } from '../../membership/recovery/service.ts';
import { describeFolder } from '../../models/hugging-face/folder-description.ts';
import { answerListWeights } from '../../models/hugging-face/weight-files.ts';
import type { Attempt } from '../attempt.ts';
import { earlierModelRequest } from '../weights/initial-weights.ts';
import { openPinnedRevisions } from '../state/restore.ts';
import { cacheDirectory, openPeerStore, openRank0Store } from './executables.ts';

/** What rank 0 provides to all ranks for building the model: pinned revisions, file descriptions and executables. */
export interface Rank0 extends Rank0Questions {
  executables: ExecutableStore;
}

/** Implements {@link Rank0} on rank 0. It serves both rank 0's own threads and the other ranks. */
export function localRank0(attempt: Attempt): Rank0 {
  const { config, log, retained, failure } = attempt;
  const pinRevision = openPinnedRevisions(attempt);
  const describe = async (name: string) => JSON.stringify(await describeFolder(name, earlierModelRequest(attempt)));
  const [address] = config.replacement?.survivors ?? [];
  const survivor = address === undefined ? undefined : new RecoveryPeer(address, retained.credentials);
  return {
    pinRevision: (revision, proposed) => failure.race(pinRevision(revision, proposed)),
    describeFolder: answeredOnce(describe),
    listWeights: answeredOnce(answerListWeights),
    executables: openRank0Store(cacheDirectory(attempt), (message) => log.warn(message), survivor),
  };
}

/** Memoizes `answer`. All ranks then get the same answer, even if the model's files change in the meantime. */
function answeredOnce(answer: (question: string) => Promise<string>): typeof answer {
  const answers = new Map<string, Promise<string>>();
  return (question) => {
    if (!answers.has(question)) answers.set(question, answer(question));
    return answers.get(question)!;
  };
}

/**
 * Implements {@link Rank0} on every rank except rank 0, by forwarding each call to rank 0. Calls wait until `member`
 * has joined the job.
 */
export function remoteRank0({ log, failure }: Attempt, member: Member): Rank0 {
  return {
    pinRevision: (revision, proposed) => failure.race(member.pinRevision(revision, proposed)),
    describeFolder: (name) => failure.race(member.describeModel('describeFolder', name)),
    listWeights: (request) => failure.race(member.describeModel('listWeights', request)),
    executables: openPeerStore(member, (message) => log.warn(message)),
  };
}
