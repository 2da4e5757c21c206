import { digestWeights } from '../../checkpoint/digest.ts';
import { resumedCounters } from '../../checkpoint/identity.ts';
import type { Peers } from '../../checkpoint/pieces.ts';
import { hasFrozenWeightsOf, loadCheckpointPart, loadMigratedPart } from '../../checkpoint/read.ts';
import { sharded } from '../../checkpoint/shards.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { shardCount, withoutSlots } from '../../checkpoint/state-buffer.ts';
import type { FileAccess } from '../../io/storage/storage.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import type { Context } from '../context.ts';
import { isBestModelLost } from '../rollback.ts';
import { type Restored, refusalError } from '../state/restore.ts';
import {
  chooseCheckpoint,
  type Damage,
  type Decision,
  describePlan,
  type Facts,
  type InitialWeightsPlan,
  type ModelFiles,
  planWeights,
  type WeightsPlan,
} from './plan.ts';

/** What a rank can do to fill its state buffer. load.ts connects these operations to an attempt. */
export interface Loader {
  rank: number;
  log: Pick<Context['log'], 'info' | 'warn'>;
  buffer: TrainingState;
  files: FileAccess;
  /** Set if the state is sharded. */
  peers: Peers | undefined;
  /** Resolves to every rank's `value` once all ranks have called it. It waits as long as a rank makes progress. */
  allGather: (value: string) => Promise<readonly string[]>;
  /** Called on rank 0 only. */
  gatherFacts: (damage: readonly Damage[]) => Promise<Omit<Facts, 'damage' | 'readers'>>;
  findReaders: (files: ModelFiles) => Promise<boolean[]>;
  initialize: (plan: InitialWeightsPlan) => Promise<void>;
  /** Called on rank 0 only. */
  fetchSnapshot: (rank: number) => Promise<void>;
}

/** How many checkpoints may be deleted while they are read, for example by a job in resumeFrom that still runs. */
const maxVanishedCheckpoints = 5;

/**
 * Decides and executes plans until one has filled the state buffer. All ranks must call it concurrently. Afterwards,
 * each rank has its shards, and rank 0 has the replicated tensors.
 * @throws WorkerError on rank 0 if the job must not start; StorageError
 */
export async function fillState(loader: Loader): Promise<{ plan: WeightsPlan; restored: Restored }> {
  const damage: Damage[] = [];
  const readers: Facts['readers'] = {};
  const warned = new Set<string>();
  for (;;) {
    const facts = loader.rank === 0 ? { ...(await loader.gatherFacts(damage)), damage, readers } : undefined;
    if (facts !== undefined) reportProblems(facts, loader, warned);
    let decision = await shareDecision(loader, facts);
    while (decision.kind === 'findReaders') {
      readers[decision.files] = await loader.findReaders(decision.files);
      decision = await shareDecision(loader, facts);
    }
    loader.log.info(describePlan(decision, shardCount(loader.buffer) !== undefined));
    const found = await execute(decision, loader, facts);
    if (found === undefined) return { plan: decision, restored: restoredBy(decision, loader.buffer, facts) };
    damage.push(found);
  }
}

/** `facts` is undefined on all ranks but rank 0. If rank 0 refuses, the end of the attempt tells the other ranks. */
async function shareDecision({ allGather }: Loader, facts?: Facts): Promise<Exclude<Decision, { kind: 'refuse' }>> {
  const decision = facts && planWeights(facts);
  if (decision?.kind === 'refuse') throw refusalError(decision);
  const [ofRank0] = await allGather(JSON.stringify(decision ?? null));
  // JSON has written each undefined array element as null.
  return JSON.parse(ofRank0!, (_, value: unknown) => value ?? undefined) as WeightsPlan;
}

/** Returns the same damage on all ranks, or undefined if the state buffer is filled. */
async function execute(plan: WeightsPlan, loader: Loader, facts: Facts | undefined): Promise<Damage | undefined> {
  const { source, initialWeights, checkpoint } = plan;
  const { rank, buffer, files, peers, allGather } = loader;
  if (initialWeights !== undefined) await loader.initialize(initialWeights);
  if (source.kind === 'snapshot' && rank === 0) await loader.fetchSnapshot(source.rank);
  if (checkpoint === undefined) return undefined;

  const { path, migration } = checkpoint;
  const chosen = facts && chooseCheckpoint(facts).checkpoint;
  const own = rank === 0 ? buffer : { tensors: sharded(buffer.tensors), frozen: sharded(buffer.frozen ?? []) };
  const agreeOn = async (part: Damage['part'], problem: string | undefined) => {
    // Truncate the problem, because those of a thousand ranks must fit in one control message.
    const reason = (await allGather(problem?.slice(0, 500) ?? '')).find(Boolean);
    return reason === undefined ? undefined : { path, part, reason };
  };
  const read = async (part: 'frozen' | 'tensors') => {
    const loading = migration
      ? loadMigratedPart({ path, migration }, part, own, files, peers)
      : loadCheckpointPart(path, part, own, files, peers);
    return await agreeOn(part, await loading);
  };
  const compareFrozen = async () => {
    const isSame = await hasFrozenWeightsOf(own, checkpoint.referenced, chosen?.layout, allGather);
    return await agreeOn('reinitialized', isSame ? undefined : 'the digests differ');
  };
  const compareResult = async () => {
    const weights = withoutSlots(buffer.tensors);
    const digest = await digestWeights(
      { step: plan.step, tensors: rank === 0 ? weights : sharded(weights) },
      allGather,
    );
    const isSame = chosen === undefined || chosen.result?.final.weightsDigest === digest;
    return await agreeOn('result', isSame ? undefined : 'the result is of other weights');
  };

  let damage = await (checkpoint.frozen === 'read' ? read('frozen') : compareFrozen());
  if (source.kind === 'checkpoint') damage ??= await read('tensors');
  if (checkpoint.isFinished) damage ??= await compareResult();
  return damage;
}

/** Logs each lost or unusable file once. Throws StorageError if checkpoints keep disappearing. */
function reportProblems(facts: Facts, { log }: Loader, warned: Set<string>): void {
  const { checkpoint, skipped } = chooseCheckpoint(facts);
  const ofFrozen = facts.damage.filter(({ path, part }) => path === checkpoint?.path && part === 'frozen');
  const withoutBest = facts.snapshots.filter(({ metadata }) => isBestModelLost(metadata, facts.bestStep));
  const messages = [
    ...withoutBest.map(
      ({ metadata }) => `the best model, of step ${metadata.earlyStopping?.best.step}, was lost with rank 0`,
    ),
    ...skipped.map(({ path, reason }) => `checkpoint ${path} is not used: ${reason}`),
    ...ofFrozen.map(
      ({ reason }) => `the frozen weights are initialized again, since their file is unusable: ${reason}`,
    ),
  ];
  for (const message of new Set(messages).difference(warned)) {
    log.warn(message);
    warned.add(message);
  }

  const listed = new Set([...facts.job.checkpoints, ...(facts.earlierJob?.checkpoints ?? [])].map(({ path }) => path));
  const vanished = facts.damage.filter(({ path }) => !listed.has(path));
  if (vanished.length >= maxVanishedCheckpoints)
    throw new StorageError('failed', `checkpoints such as ${vanished[0]!.path} are deleted faster than they are read`);
}

/** Adds the counters and the history to the tensors. Ranks other than 0 get them later, with rank 0's broadcast. */
function restoredBy({ source, step, checkpoint }: WeightsPlan, buffer: TrainingState, facts?: Facts): Restored {
  const otherJob = checkpoint?.earlierJob;
  const isFrozenStored = checkpoint?.frozen === 'read' && otherJob === undefined && !checkpoint.migration;
  if (facts === undefined) {
    // A rank that writes shards needs no digests, but it must know that the frozen weights are not written again.
    const storedFrozen = isFrozenStored && shardCount(buffer) !== undefined ? [] : undefined;
    return { state: { ...buffer, step }, unusable: [], otherJob, storedFrozen };
  }
  const { checkpoint: chosen, skipped } = chooseCheckpoint(facts);
  const snapshot = source.kind === 'snapshot' ? facts.snapshots.find(({ rank }) => rank === source.rank) : undefined;
  const stored = snapshot?.metadata ?? chosen?.layout;
  const { earlyStopping, history, identity } = stored ?? {};
  const isInherited = source.kind === 'checkpoint' && otherJob !== undefined;
  return {
    state: {
      ...buffer,
      ...(stored && resumedCounters(stored, facts.identity)),
      ...(earlyStopping && { earlyStopping }),
    },
    identity,
    history: history && isInherited ? { ...history, warnings: undefined } : history,
    outcome: checkpoint?.isFinished ? chosen?.result : undefined,
    unusable: skipped.flatMap(({ path, earlierJob }) => (earlierJob === undefined ? path : [])),
    skipped: skipped[0],
    otherJob,
    storedFrozen: isFrozenStored ? chosen?.layout.frozen.map(({ sha256 }) => sha256) : undefined,
  };
}
