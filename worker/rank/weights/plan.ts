import { basename } from 'node:path';
import { redactUrls } from '@hayate/crds/redact.ts';
import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import type { Layout } from '../../checkpoint/format.ts';
import { namesOf } from '../../checkpoint/frozen.ts';
import { type JobIdentity, parameterChanges, planResume, resumedCounters } from '../../checkpoint/identity.ts';
import { awaitedUid, goneResultMessage, missingJobMessage } from '../../checkpoint/jobs.ts';
import { type Migration, planMigration } from '../../checkpoint/migration.ts';
import { planReading, type ReadingShare, ranksPerCopy } from '../../checkpoint/pieces.ts';
import { type FoundCheckpoint, modelMismatch } from '../../checkpoint/read.ts';
import type { RunResult } from '../../checkpoint/result.ts';
import type { Counters } from '../../checkpoint/state.ts';
import { allTensors, hasShardedWeights, type StateLayout, shardCount } from '../../checkpoint/state-buffer.ts';
import { totalSteps } from '../../data/epochs.ts';
import { formatEpochs, rankNames } from '../../format.ts';
import { isS3 } from '../../io/storage/location.ts';
import type { StateMetadata } from '../group/metadata.ts';
import { isBestModelLost } from '../rollback.ts';
import { newStageAdvice, type Refusal, refusal } from '../state/restore.ts';

/*
 * Decides where the weights of an attempt come from. Rank 0 decides for all ranks, and fill-state.ts and load.ts
 * execute the plan. A replaced rank is not a special case: every rank loads its weights again in every attempt.
 *
 * The source is the first of these that exists:
 *   1. the newest in-memory snapshot of a surviving rank, if it is newer than the checkpoint. Rank 0 and the first rank
 *      of the last worker keep snapshots, unless the weights or the optimizer state are sharded.
 *   2. the job's newest intact checkpoint
 *   3. the newest intact checkpoint of the job in checkpoint.resumeFrom
 *   4. the initial weights, which are random or come from files. A job with resumeFrom is refused instead.
 *
 * Who reads the source depends on the tensor:
 *   replicated tensors   Rank 0 reads them, and broadcasts them to all other ranks (broadcastState in rendezvous.ts).
 *   shards               Each rank reads its own shards of a checkpoint. The ranks that have the files of the initial
 *                        weights divide these files, and send the other ranks their shards.
 *   the base model       Frozen weights that checkpoints do not store are read from the base model's files, whatever
 *                        the source is. The ranks that have the files divide them in the same way.
 */

/** What rank 0 knows before it decides. Gathering these facts reads headers, and no tensor. */
export interface Facts {
  config: Pick<WorkerConfig, 'job' | 'worldSize' | 'training' | 'checkpoint' | 'dependencies'>;
  identity: JobIdentity;
  /** The tensors of rank 0. */
  layout: StateLayout;
  /** How a checkpoint of format 1 names the weights. See `LoadingRules`. */
  formerNames?: Readonly<Record<string, string>> | undefined;
  datasetSize: number | undefined;
  /** The name of the files with the initial weights. Undefined if the initial weights are random. */
  initialWeights: string | undefined;
  /** Whether a new job leaves its frozen weights in the base model's files. */
  refersToBase: boolean;
  hasNccl: boolean;
  job: StoredJob;
  /** The job in checkpoint.resumeFrom. Undefined if there is no such job, or if `job` has an intact checkpoint. */
  earlierJob: StoredJob | undefined;
  snapshots: readonly Snapshot[];
  /** The step of the best model in the job's storage. */
  bestStep: number | undefined;
  /** What has gone wrong while earlier plans of this attempt were executed. */
  damage: readonly Damage[];
  /** Whether each rank has the same files as rank 0. An entry is absent until {@link planWeights} has asked for it. */
  readers: Partial<Record<ModelFiles, readonly boolean[]>>;
}

export interface StoredJob {
  directory: string;
  uid: string;
  /** `result` is set if the attempt that wrote the checkpoint has finished training with the current settings. */
  checkpoints: readonly (FoundCheckpoint & { result?: RunResult | undefined })[];
}

export interface Snapshot {
  rank: number;
  metadata: StateMetadata;
}

/** A part of the checkpoint `path` that has failed its checks. */
export interface Damage {
  path: string;
  /** `frozen` is the file of the frozen weights, and `reinitialized` the weights that were to replace that file. */
  part: 'tensors' | 'frozen' | 'reinitialized' | 'result';
  reason: string;
}

export type ModelFiles = 'initialWeights' | 'baseModel';

/** The role of each rank in reading some files. A rank without a share receives its values from other ranks. */
export type Shares = readonly (ReadingShare | undefined)[];

/** The same for all ranks, and plain JSON. The executor loads the parts in the order in which they are declared. */
export interface WeightsPlan {
  kind: 'load';
  /** Where the trained weights, the optimizer state and the counters come from. */
  source: { kind: 'initialWeights' } | { kind: 'checkpoint' } | { kind: 'snapshot'; rank: number };
  step: number;
  /** Set if the state buffer is first filled with the state of step 0, if only for its frozen weights. */
  initialWeights?: InitialWeightsPlan | undefined;
  /** The newest intact checkpoint. If the source is a snapshot, the checkpoint provides only the frozen weights. */
  checkpoint?: CheckpointPlan | undefined;
  /** Set if frozen weights are read from the base model's files. */
  baseModel?: BaseModelPlan | undefined;
}

export interface InitialWeightsPlan {
  /** Undefined if the weights are random. Each rank then computes its own tensors. */
  name: string | undefined;
  /** Whether to skip the frozen weights that stay in the base model's files. */
  refersToBase: boolean;
  /** Set if the weights are sharded. Otherwise, only rank 0 reads. */
  shares: Shares | undefined;
}

export interface CheckpointPlan {
  path: string;
  step: number;
  /** When the checkpoint was taken, if its header says so. */
  time?: string;
  /** Set if the checkpoint is that of the job in checkpoint.resumeFrom. */
  earlierJob: { name: string; directory: string; jobUid: string } | undefined;
  /** If the file of frozen weights is corrupt, they are initialized again and compared with their recorded digests. */
  frozen: 'read' | 'compare';
  /** The names of the frozen weights that stay in the base model's files. */
  referenced: readonly string[];
  /** Set if the checkpoint is of format 1, and stores this model differently. */
  migration?: Migration;
  /** Whether training has ended at this checkpoint, so that the attempt only reports the stored result. */
  isFinished: boolean;
}

export interface BaseModelPlan {
  /** With `broadcast`, rank 0 reads the replicated weights, and NCCL copies them, which is faster than reading. */
  replicated: Shares | 'broadcast';
  sharded: Shares;
}

/** `findReaders` asks for a missing fact. Finding it may need a download, so it is found only if a plan needs it. */
export type Decision = WeightsPlan | { kind: 'findReaders'; files: ModelFiles } | ({ kind: 'refuse' } & Refusal);

/** Decides where the weights come from, and which ranks read them. It does no IO. */
export function planWeights(facts: Facts): Decision {
  const { checkpoint, skipped } = chooseCheckpoint(facts);
  const isFinished = checkpoint !== undefined && hasFinishedAt(checkpoint, facts);
  const snapshot = isFinished ? undefined : chooseSnapshot(facts, checkpoint);
  const refused =
    frozenWeightsLost(facts, checkpoint) ??
    (isFinished ? undefined : findRefusal(facts, checkpoint, snapshot, skipped));
  if (refused !== undefined) return { kind: 'refuse', ...refused };

  const source = sourceOf(checkpoint, snapshot);
  const isFrozenCorrupt = checkpoint !== undefined && damageTo(checkpoint, 'frozen', facts) !== undefined;
  // A snapshot has no frozen weights. Without a checkpoint, they are therefore initialized again.
  const lacksFrozen = checkpoint === undefined ? (facts.layout.frozen ?? []).length > 0 : isFrozenCorrupt;
  const initializes = source.kind === 'initialWeights' || lacksFrozen;
  const refersToBase =
    checkpoint === undefined ? initializes && facts.refersToBase : checkpoint.layout.referenced.length > 0;
  const readsBase = refersToBase && !isFinished;

  const dividesInitial = initializes && facts.initialWeights !== undefined && hasShardedWeights(facts.layout);
  const dividesBase = readsBase && (ranksPerCopy(facts.layout.frozen ?? []) > 1 || !facts.hasNccl);
  if (dividesInitial && !facts.readers.initialWeights) return { kind: 'findReaders', files: 'initialWeights' };
  if (dividesBase && !facts.readers.baseModel) return { kind: 'findReaders', files: 'baseModel' };

  const shares = dividesInitial
    ? planReading(facts.readers.initialWeights!, ranksPerCopy(allTensors(facts.layout)))
    : undefined;
  const migration = checkpoint?.migration;
  const lacksWeights = Object.values(migration ?? {}).includes('');
  const fromInitializers = lacksWeights ? { name: undefined, refersToBase, shares: undefined } : undefined;
  return {
    kind: 'load',
    source,
    step: snapshot?.metadata.step ?? checkpoint?.step ?? 0,
    initialWeights: initializes ? { name: facts.initialWeights, refersToBase, shares } : fromInitializers,
    checkpoint: checkpoint && {
      path: checkpoint.path,
      step: checkpoint.step,
      ...(checkpoint.layout.history && { time: checkpoint.layout.history.time }),
      earlierJob: checkpoint.earlierJob,
      frozen: isFrozenCorrupt ? 'compare' : 'read',
      referenced: namesOf(checkpoint.layout.referenced),
      ...(migration && { migration }),
      isFinished,
    },
    baseModel: readsBase ? planBaseModel(facts) : undefined,
  };
}

type Candidate = StoredJob['checkpoints'][number] & Pick<CheckpointPlan, 'earlierJob'>;
type Checkpoint = Candidate & { layout: Layout; migration?: Migration };
export type SkippedCheckpoint = Candidate & { reason: string; isBeyondEnd: boolean };

/** Returns the newest intact checkpoint, and the files that cannot be used, newest first. */
export function chooseCheckpoint(facts: Facts): { checkpoint: Checkpoint | undefined; skipped: SkippedCheckpoint[] } {
  const skipped: SkippedCheckpoint[] = [];
  const newestOf = ({ uid, checkpoints }: StoredJob, earlierJob?: Candidate['earlierJob']) => {
    const intact: Checkpoint[] = [];
    for (const file of checkpoints.toSorted((a, b) => b.step - a.step || b.attempt - a.attempt)) {
      const problem = problemOf(file, uid, facts);
      if (problem === undefined) intact.push({ ...file, layout: file.layout!, earlierJob });
      else skipped.push({ ...file, earlierJob, ...problem });
    }
    return intact[0] && withMigration(intact[0], facts);
  };
  const { job, earlierJob: earlier, config } = facts;
  const name = config.checkpoint.resumeFrom!;
  const checkpoint =
    newestOf(job) ?? (earlier && newestOf(earlier, { name, directory: earlier.directory, jobUid: earlier.uid }));
  return { checkpoint, skipped: skipped.sort((a, b) => b.step - a.step) };
}

function withMigration(checkpoint: Checkpoint, { layout: state, formerNames = {} }: Facts): Checkpoint {
  const { layout } = checkpoint;
  const migration = planMigration(layout, state, formerNames);
  if (migration === undefined) return checkpoint;
  // The migration has compared the weights. Their digest is that of the former names, so it must not count as a change.
  const identity = layout.identity && { ...layout.identity, aspects: { ...layout.identity.aspects, weights: '' } };
  return { ...checkpoint, migration, layout: { ...layout, identity } };
}

function problemOf(file: FoundCheckpoint, jobUid: string, facts: Facts) {
  const unusable = (reason: string) => ({ reason, isBeyondEnd: false });
  const { layout } = file;
  if (layout === undefined) return unusable(file.problem);
  if (layout.jobUid !== jobUid) return unusable(`it belongs to another job (${layout.jobUid})`);
  const beyondEnd = describeBeyondEnd(resumedCounters(layout, facts.identity), facts);
  if (beyondEnd !== undefined) return { reason: beyondEnd, isBeyondEnd: true };
  const corruption = damageTo(file, 'tensors', facts);
  return corruption === undefined ? undefined : unusable(corruption);
}

/** Returns undefined unless the counters have more steps or epochs than the job asks for. */
function describeBeyondEnd(counters: Counters, { config: { training }, datasetSize }: Facts): string | undefined {
  const { step, samples = step * training.globalBatchSize } = counters;
  const steps = totalSteps(training, datasetSize, counters);
  if (step <= steps) return undefined;
  if (training.epochs === undefined) return `it is from step ${step}, beyond the job's ${steps} steps`;
  const done = formatEpochs(samples / datasetSize!);
  return `it is from step ${step}, after ${done}, and training.epochs is only ${training.epochs}`;
}

function damageTo({ path }: FoundCheckpoint, part: Damage['part'], { damage }: Facts): string | undefined {
  return damage.find((each) => each.path === path && each.part === part)?.reason;
}

/** A finished job reports its result even if its program has changed since, as long as the weights still fit. */
function hasFinishedAt(checkpoint: Checkpoint, facts: Facts): boolean {
  if (checkpoint.result === undefined || checkpoint.earlierJob !== undefined) return false;
  if (damageTo(checkpoint, 'result', facts) !== undefined) return false;
  return checkpoint.migration === undefined && modelMismatch(checkpoint.layout, facts.layout) === undefined;
}

function chooseSnapshot({ snapshots, layout, bestStep }: Facts, checkpoint?: Checkpoint): Snapshot | undefined {
  const [newest] = snapshots.toSorted((a, b) => b.metadata.step - a.metadata.step);
  const checkpointStep = checkpoint?.step ?? 0;
  if (newest === undefined || newest.metadata.step <= checkpointStep || shardCount(layout) !== undefined)
    return undefined;
  // If the snapshot's best model was lost with rank 0, prefer the job's own checkpoint. Training then reaches the step
  // of the best model again, and saves that model.
  const hasOwnCheckpoint = checkpointStep > 0 && checkpoint?.earlierJob === undefined;
  return hasOwnCheckpoint && isBestModelLost(newest.metadata, bestStep) ? undefined : newest;
}

function sourceOf(checkpoint: Checkpoint | undefined, snapshot: Snapshot | undefined): WeightsPlan['source'] {
  if (snapshot !== undefined) return { kind: 'snapshot', rank: snapshot.rank };
  return checkpoint === undefined ? { kind: 'initialWeights' } : { kind: 'checkpoint' };
}

function planBaseModel({ readers, layout, hasNccl }: Facts): BaseModelPlan {
  const canRead = readers.baseModel ?? [];
  return {
    replicated: hasNccl ? 'broadcast' : planReading(canRead, 1),
    sharded: planReading(canRead, ranksPerCopy(layout.frozen ?? [])),
  };
}

/** Refuses a checkpoint whose frozen weights can be neither read nor reproduced. Older checkpoints share that file. */
function frozenWeightsLost(facts: Facts, checkpoint: Checkpoint | undefined): Refusal | undefined {
  if (checkpoint === undefined || damageTo(checkpoint, 'reinitialized', facts) === undefined) return undefined;
  const corruption = damageTo(checkpoint, 'frozen', facts);
  const problem = `the frozen weights of ${checkpoint.path} are unusable (${corruption}), and initializing them again gives other digests`;
  const undo = 'their file restored, or with the initial weights, sharding and number of ranks that the job began with';
  return refusal({ reason: 'FrozenWeightsLost', problem, undo }, checkpoint.earlierJob?.name ?? facts.config.job.name);
}

/** Says why the job must not start. Falling back to an older state instead would silently discard progress. */
function findRefusal(
  facts: Facts,
  checkpoint: Checkpoint | undefined,
  snapshot: Snapshot | undefined,
  skipped: readonly SkippedCheckpoint[],
): Refusal | undefined {
  const { config } = facts;
  const jobOf = (file: Candidate) => file.earlierJob?.name ?? config.job.name;
  const beyond = skipped.find(({ isBeyondEnd }) => isBeyondEnd);
  if (beyond !== undefined) {
    const problem = `${basename(beyond.path)}: ${beyond.reason}`;
    const undo = `more training.${config.training.epochs === undefined ? 'steps' : 'epochs'}`;
    const job = jobOf(beyond);
    return refusal({ reason: 'CheckpointBeyondEnd', problem, undo }, job, newStageAdvice(config, job));
  }
  if (checkpoint === undefined && config.checkpoint.resumeFrom !== undefined) return nothingToResume(facts, skipped);
  const ofCheckpoint = checkpoint && refuseChanges(facts, checkpoint.layout, jobOf(checkpoint), checkpoint);
  return ofCheckpoint ?? (snapshot && refuseChanges(facts, snapshot.metadata, config.job.name));
}

/** @param job the name of the job that saved the state */
function refuseChanges(
  { config, identity, layout }: Facts,
  stored: Counters & { identity?: JobIdentity | undefined },
  job: string,
  checkpoint?: Checkpoint,
): Refusal | undefined {
  const before = stored.identity ?? identity;
  const counters = resumedCounters(stored, identity);
  const refused = planResume(before, identity, counters, config.checkpoint.acceptChangedProgram === true).refusal;
  const mismatch = checkpoint && !checkpoint.migration ? modelMismatch(checkpoint.layout, layout) : undefined;
  const newStage = newStageAdvice(config, job, checkpoint?.path);
  // Prefer `mismatch` to a general ModelChanged refusal, because it names the first weight that differs.
  if (mismatch !== undefined && (refused === undefined || refused.reason === 'ModelChanged')) {
    const mismatchMessage = `checkpoint ${checkpoint!.path} does not fit the model: ${mismatch}`;
    const problem = [mismatchMessage, ...parameterChanges(before, identity)].join('; ');
    return refusal({ reason: 'ModelChanged', problem, undo: 'the old model' }, job, newStage);
  }
  return refused && refusal(refused, job, refused.reason === 'ProgramChanged' ? newStage : undefined);
}

function nothingToResume({ config, job, earlierJob }: Facts, skipped: readonly SkippedCheckpoint[]): Refusal {
  const name = config.checkpoint.resumeFrom!;
  const hasNoCheckpoint = earlierJob === undefined || earlierJob.checkpoints.length === 0;
  if (earlierJob !== undefined && hasNoCheckpoint && awaitedUid(config, basename(name)) !== undefined)
    return {
      reason: 'NothingToResume',
      message: goneResultMessage(earlierJob.directory, { name, uid: earlierJob.uid }),
    };
  const missing = isS3(name)
    ? `${name} has no checkpoint, or is neither DIRECTORY/models/NAMESPACE/NAME nor DIRECTORY/UID`
    : missingJobMessage(job.directory, { namespace: config.job.namespace, name });
  const reasons = skipped.flatMap((file) => (file.earlierJob ? `${basename(file.path)}: ${file.reason}` : []));
  const why = hasNoCheckpoint ? missing : `no checkpoint of job ${name} can be used: ${reasons.join(', ')}`;
  const advice = 'correct checkpoint.resumeFrom or checkpoint.directory, or omit resumeFrom to start from scratch';
  return { reason: 'NothingToResume', message: `${why}; ${advice}` };
}

/** Names the checkpoint or snapshot that the plan resumes from. Undefined if training starts from initial weights. */
export function resumedFrom({ source, step, checkpoint }: WeightsPlan): string | undefined {
  if (source.kind === 'snapshot') return `the in-memory snapshot of step ${step} of rank ${source.rank}`;
  const ofJob = checkpoint?.earlierJob === undefined ? '' : ` of job ${checkpoint.earlierJob.name}`;
  return checkpoint && `the checkpoint of step ${step}${ofJob} (${checkpoint.path})`;
}

/** The newest intact checkpoint of the job itself, also if the plan resumes from a newer snapshot. */
export function ownCheckpoint({ checkpoint }: WeightsPlan): WorkerReport['earlierCheckpoint'] {
  if (checkpoint?.time === undefined || checkpoint.earlierJob !== undefined) return undefined;
  return { step: checkpoint.step, time: checkpoint.time };
}

/** Describes a plan in one sentence, for the log and the job's report. */
export function describePlan(plan: WeightsPlan, isSharded: boolean): string {
  const { source, initialWeights, baseModel } = plan;
  const readersOf = (shares: Shares | 'broadcast' | undefined) =>
    rankNames(typeof shares === 'object' ? [...shares.keys()].filter((rank) => shares[rank]) : [0]);
  const initial =
    initialWeights?.name === undefined
      ? 'random weights'
      : `the initial weights in ${redactUrls(initialWeights.name)}, read by ${readersOf(initialWeights.shares)}`;
  const reader = isSharded ? 'each rank for its shards and by rank 0 for the rest' : 'rank 0';
  const baseReaders = baseModel?.sharded.length ? baseModel.sharded : undefined;
  const isNew = source.kind === 'initialWeights';
  const parts = [
    isNew ? `starting from ${initial}` : `resuming from ${resumedFrom(plan)}, read by ${reader}`,
    ...(initialWeights && !isNew ? [`with frozen weights from ${initial}`] : []),
    ...(baseModel ? [`with the frozen base model read by ${readersOf(baseReaders)}`] : []),
  ];
  return parts.join(', ');
}
