import { isDeepStrictEqual } from 'node:util';
import type { Transfer } from '@hayate/crds/worker-config.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allocateState, hasShardedWeights, mapTensors, type StateLayout } from '../../checkpoint/state-buffer.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import type { MatchSummary } from '../../models/files/initial-weights.ts';
import { type Attempt, reportProgress } from '../attempt.ts';
import type { Group } from '../group/group.ts';
import type { Downloads } from '../state/downloads.ts';
import { initializeWeights, PretrainedFiles, readInitialWeights } from '../state/initial-weights.ts';
import { exchangePieces } from '../state/shard-group.ts';

/** A state buffer that holds the state of step 0. With sharded weights, only rank 0's has the replicated tensors. */
interface LoadedState {
  buffer: TrainingState;
  match: MatchSummary | undefined;
}

export interface PreparedWeights {
  pretrained: PretrainedFiles;
  /** See {@link loadEarly}. */
  loading: Promise<LoadedState | undefined>;
}

/** Reports the progress of a transfer, and cancels the transfer once the attempt has failed. */
export function transferReporter(attempt: Attempt, group: Group): (download: Transfer) => void {
  return (download) => {
    if (attempt.failure.hasFailed) throw new Error('the attempt has ended');
    reportProgress(attempt, group, { download });
  };
}

/** Starts to download and load pretrained weights. Resolves as soon as it is known whether the model has any. */
export async function prepareWeights(
  attempt: Attempt,
  group: Group,
  downloads: Downloads,
  building: Promise<BuildSummary>,
): Promise<PreparedWeights> {
  const { compute, failure } = attempt;
  const weights = await failure.race(Promise.race([compute.pretrained, building.then(() => undefined)]));
  const pretrained = new PretrainedFiles(attempt, weights, downloads, transferReporter(attempt, group));
  if (weights !== undefined) pretrained.prefetch().catch(failure.fail);
  return { pretrained, loading: failure.watch(loadEarly(attempt, group, pretrained, building)) };
}

/**
 * Fills the state buffer of a new job with pretrained weights while rank 0 compiles. All ranks must call it.
 * @returns undefined if nothing was loaded, or if the final plan has another state layout than the first plan
 * @throws WorkerError or StorageError
 */
export async function loadEarly(
  attempt: Attempt,
  group: Group,
  files: PretrainedFiles,
  building: Promise<Pick<BuildSummary, 'layout'>>,
): Promise<LoadedState | undefined> {
  const layout = await agreeOnLayout(attempt, group, files);
  if (layout === undefined) return undefined;
  const loaded = await load(attempt, group, files, layout);
  return isDeepStrictEqual(layout, (await building).layout) ? loaded : undefined;
}

/**
 * Returns this rank's state layout, derived from the layout that rank 0 sends before its plan has compiled. Returns
 * undefined if the job resumes from a checkpoint or a surviving rank, or if any rank has no pretrained weights (for
 * example because `initialWeights` depends on a file that only rank 0 has).
 */
async function agreeOnLayout(
  { config: { rank }, compute, retained, failure }: Attempt,
  { member }: Group,
  files: PretrainedFiles,
): Promise<StateLayout | undefined> {
  const mayLoad = files.source !== undefined && retained.buffer === undefined;
  const isNew = mayLoad && (rank > 0 || (await files.fetchIfNewJob()));
  const proposed = isNew && rank === 0 ? (await compute.firstLayout).layout : {};
  const answering = failure.watch(member.allGather('layout', isNew ? JSON.stringify(proposed) : ''));
  // Return before awaiting the all-gather, or the other ranks' build time would count as this rank's loading time.
  if (files.source === undefined) return undefined;
  const answers = await answering;
  if (answers.includes('')) return undefined;
  return mapTensors(JSON.parse(answers[0]!) as StateLayout, ({ shard, ...tensor }) =>
    shard === undefined ? tensor : { ...tensor, shard: { index: rank % shard.count, count: shard.count } },
  );
}

async function load(
  attempt: Attempt,
  group: Group,
  files: PretrainedFiles,
  layout: StateLayout,
): Promise<LoadedState | undefined> {
  const { config, settings, compute, retained } = attempt;
  const source = files.source!.name;
  if (hasShardedWeights(layout)) {
    const buffer = allocateState(layout);
    using services = attempt.shardServices.use(new DisposableStack());
    const pieces = await exchangePieces(attempt, { group, retained }, buffer, services);
    return { buffer, match: await initializeWeights(attempt, compute, buffer, source, pieces, files) };
  }
  // On GPUs only rank 0 reads the files, as NCCL's broadcast is faster. On CPUs, reading beats the broadcast.
  const reads = config.rank === 0 || (settings.device === 'cpu' && files.areLocal);
  if (!reads) return undefined;
  const buffer = allocateState(layout);
  return { buffer, match: await readInitialWeights(attempt, compute, buffer, source, files) };
}
