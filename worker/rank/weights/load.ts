import { splitFrozen } from '../../checkpoint/frozen.ts';
import type { JobIdentity } from '../../checkpoint/identity.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import type { TensorSpec } from '../../graph/saved-model.ts';
import type { FileAccess } from '../../io/storage/storage.ts';
import type { PeerInfo } from '../../membership/generated/control.ts';
import type { MatchSummary } from '../../models/files/initial-weights.ts';
import { type Attempt, reportProgress } from '../attempt.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { Group } from '../group/group.ts';
import { decodeMetadata } from '../group/metadata.ts';
import { fetchSnapshot } from '../rollback.ts';
import { jobStorage } from '../state/job-storage.ts';
import type { Restored } from '../state/restore.ts';
import type { ShardGroup } from '../state/shard-group.ts';
import { checkBaseFiles, identifyBaseFiles, loadBaseModel } from './base-model.ts';
import { fillState, type Loader } from './fill-state.ts';
import { initializeWeights } from './initial-weights.ts';
import type { ModelFiles, WeightsPlan } from './plan.ts';
import type { PretrainedFiles } from './pretrained-files.ts';
import { findReaders } from './readers.ts';
import { findStoredFacts } from './stored-facts.ts';

export interface WeightsRequest {
  built: BuildSummary;
  identity: JobIdentity;
  buffer: TrainingState;
  group: Group;
  ranks: readonly PeerInfo[];
  shards: ShardGroup | undefined;
  pretrained: PretrainedFiles;
  /** Set if the ranks have NCCL. */
  broadcast: ComputeLink['broadcast'] | undefined;
  /** Called with the bytes of each read from a checkpoint. */
  onRead: (bytes: number) => void;
}

export interface LoadedWeights extends Restored {
  plan: WeightsPlan;
  /** The frozen weights that come from the base model's files. They are on the device, and not in `state`. */
  referenced: TensorSpec[];
  baseFiles: Pick<JobIdentity, 'baseFiles' | 'copiedFiles'>;
  /** How the initial weights match the model. Set on rank 0 if the job has no checkpoint. */
  match: MatchSummary | undefined;
}

/**
 * Loads this rank's weights as rank 0 plans it (see plan.ts): first the state buffer, and then the base model. All
 * ranks must call it concurrently.
 * @throws WorkerError, StorageError or AllReduceError
 */
export async function loadWeights(attempt: Attempt, request: WeightsRequest): Promise<LoadedWeights> {
  const { built, buffer, group, shards, pretrained } = request;
  const isRank0 = attempt.config.rank === 0;
  let initial: MatchSummary | undefined;
  const { plan, restored } = await fillState({
    ...loaderOf(attempt, request),
    initialize: async (planned) => {
      if (isRank0) await download(attempt, pretrained, 'initialWeights');
      const readers = { allGather: group.member.allGather.bind(group.member), receivers: shards?.receivers };
      initial = await initializeWeights(attempt, attempt.compute, buffer, planned, readers);
    },
  });
  const match = isRank0 && plan.checkpoint === undefined ? initial : undefined;
  if (match !== undefined) await pretrained.checkAdapterBase();

  const names = plan.checkpoint?.referenced ?? initial?.referenced ?? [];
  const { stored, referenced } = splitFrozen(buffer.frozen ?? [], names);
  const weights = referenced.map((tensor) => {
    const { data: _, ...spec } = tensor;
    return { ...spec, isBfloat16: built.bfloat16Weights.has(spec.name) };
  });
  if (plan.baseModel !== undefined) {
    if (isRank0) await download(attempt, pretrained, 'baseModel');
    if (isRank0 && restored.identity !== undefined) await checkBaseFiles(attempt, pretrained, restored);
    const onProgress = (fraction: number) =>
      reportProgress(attempt, group, { loading: { fraction, total: weights.length } });
    await loadBaseModel(attempt, { ...request, onProgress }, plan.baseModel, weights);
  }
  const baseFiles = await identifyBaseFiles(attempt, pretrained, restored, weights.length > 0);
  const state = weights.length === 0 ? restored.state : { ...restored.state, frozen: stored };
  return { ...restored, state, plan, referenced: weights, baseFiles, match };
}

function loaderOf(attempt: Attempt, request: WeightsRequest): Omit<Loader, 'initialize'> {
  const { config, log, retained } = attempt;
  const { built, identity, buffer, ranks, shards, pretrained } = request;
  const { member } = request.group;
  const { layout, datasetSize, initialWeights } = built;
  const snapshots = ranks.flatMap(({ snapshot }, rank) =>
    snapshot === undefined ? [] : { rank, metadata: decodeMetadata(snapshot.metadata) },
  );
  const program = { config, identity, layout, datasetSize, initialWeights, refersToBase: pretrained.isReferenced };
  const formerNames = built.model?.loading?.formerNames;
  const hasNccl = request.broadcast !== undefined;
  return {
    rank: config.rank,
    log,
    buffer,
    files: countingReads(attempt, shards?.files ?? jobStorage(attempt), request.onRead),
    peers: shards?.peers,
    allGather: (value) => member.allGather('weights', value),
    gatherFacts: async (damage) => ({
      ...program,
      formerNames,
      snapshots,
      hasNccl,
      ...(await findStoredFacts(attempt, damage)),
    }),
    findReaders: async (files) => {
      await download(attempt, pretrained, files);
      return await findReaders(attempt, files, { member, pretrained, initialWeights, isRemote: !!shards?.isRemote });
    },
    fetchSnapshot: (rank) => fetchSnapshot(attempt, retained, { rank, ...ranks[rank]! }, buffer),
  };
}

/** Waits for the downloads that this pod has begun. Rank 0 also downloads what it still lacks of `files`. */
async function download({ config, telemetry }: Attempt, pretrained: PretrainedFiles, files: ModelFiles): Promise<void> {
  if (pretrained.source === undefined) return;
  telemetry.enter('downloading');
  await pretrained.downloads.settled();
  if (config.rank === 0) await (files === 'baseModel' ? pretrained.paths() : pretrained.fetch());
  telemetry.enter('loading');
}

/** Reads stop once the attempt has failed, because they would keep its state buffer alive beside the next attempt's. */
function countingReads({ failure }: Attempt, files: FileAccess, onRead: (bytes: number) => void): FileAccess {
  const read: FileAccess['read'] = async (...range) => {
    if (failure.hasFailed) throw new Error('the attempt has ended');
    const bytes = await files.read(...range);
    onRead(bytes);
    return bytes;
  };
  return { ...files, read };
}
