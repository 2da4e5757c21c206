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

/** The training state at step 0, in host memory. If weights are sharded, only rank 0 has the replicated tensors. */
interface LoadedState {
  buffer: TrainingState;
  match: MatchSummary | undefined;
}

export interface PreparedWeights {
  pretrained: PretrainedFiles;
  loading: Promise<LoadedState | undefined>;
}

/** Returns a callback that reports download progress. If the attempt has failed, the callback throws to cancel. */
export function transferReporter(attempt: Attempt, group: Group): (download: Transfer) => void {
  return (download) => {
    if (attempt.failure.hasFailed) throw new Error('the attempt has ended');
    reportProgress(attempt, group, { download });
  };
}

/** Starts to download and load pretrained weights. Resolves once it is known whether there are weights to load. */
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
 * Loads a new job's pretrained weights into host memory while rank 0 compiles. All ranks must call this function.
 * @returns undefined if nothing was loaded, or if planning has changed the state layout in the meantime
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
 * Returns this rank's state layout, derived from the layout that rank 0 sends before compilation has finished. Returns
 * undefined if the job resumes from a checkpoint or from a rank's memory. Also returns undefined if any rank has no
 * pretrained weights, for example because `initialWeights` needs a file that only rank 0 has.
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
  // If there is nothing to load, do not await the all-gather. It ends only once the other ranks have built their
  // models, and the wait would be wrongly reported as loading time.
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
  // On GPUs, only rank 0 reads the files, because an NCCL broadcast is faster than reading. On CPUs, the other ranks
  // also read the files if they are local.
  const reads = config.rank === 0 || (settings.device === 'cpu' && files.areLocal);
  if (!reads) return undefined;
  const buffer = allocateState(layout);
  return { buffer, match: await readInitialWeights(attempt, compute, buffer, source, files) };
}
