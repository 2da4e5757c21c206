import { existsSync } from 'node:fs';
import { basename, dirname, resolve } from 'node:path';
import { onlyEvaluates } from '@hayate/crds/worker-config.ts';
import { type EarlierModelRequest, jobIn, modelDirectory } from '../../checkpoint/earlier-model.ts';
import { type BaseFile, baseFileChange } from '../../checkpoint/identity.ts';
import { planReading, ranksPerCopy } from '../../checkpoint/pieces.ts';
import { sharded } from '../../checkpoint/shards.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allTensors, hasShardedWeights } from '../../checkpoint/state-buffer.ts';
import type { BuildSummary } from '../../compile/summary.ts';
import { HubCache } from '../../io/hub/cache.ts';
import { readConfined } from '../../io/local-files.ts';
import { isS3 } from '../../io/storage/location.ts';
import { StorageError } from '../../io/storage/storage-error.ts';
import type { MatchSummary } from '../../models/files/initial-weights.ts';
import { shardNamesOf } from '../../models/files/read-weights.ts';
import { digestBaseFiles } from '../../models/hugging-face/base-model.ts';
import { parseJson } from '../../models/hugging-face/config.ts';
import { type DownloadProgress, maxBytesOf } from '../../models/hugging-face/repository.ts';
import { fetchFiles, fetchWeights, type WeightsKind, weightsFiles } from '../../models/hugging-face/weight-files.ts';
import { failureOf } from '../../program/classify.ts';
import { programDirectory } from '../../program/directory.ts';
import { moduleFile } from '../../program/load.ts';
import { lineageKey, type ModelLocation } from '../../program/pretrained.ts';
import type { Initialized } from '../compute/initialize.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { PretrainedWeights } from '../compute/messages.ts';
import type { Context } from '../context.ts';
import { WorkerError } from '../termination.ts';
import type { Downloads } from './downloads.ts';
import { checkpointDirectory } from './restore.ts';
import type { ShardGroup } from './shard-group.ts';

/** Whether this rank, if it has no checkpoint, should expect rank 0 to broadcast the tensors that are not sharded. */
export function expectsBroadcast({ config: { rank, job, checkpoint } }: Context, built: BuildSummary): boolean {
  return rank > 0 && (job.attempt > 1 || checkpoint.resumeFrom !== undefined || built.hasInitialWeights);
}

/**
 * The files of a Hugging Face model. Files on the Hub are downloaded whole, so that they can be verified and cached.
 * The main thread downloads the files while the compute thread plans and compiles.
 */
export class PretrainedFiles {
  readonly downloads: Downloads;
  readonly #context: Context;
  readonly #onProgress: (progress: DownloadProgress) => void;
  readonly #weights: PretrainedWeights | undefined;
  #paths: Promise<string[]> | undefined;
  #digests: Promise<BaseFile[]> | undefined;
  #digestsOfCopies: Promise<BaseFile[]> | undefined;

  /** @param onProgress reports progress, and may throw to cancel the hashing of files */
  constructor(
    context: Context,
    weights: PretrainedWeights | undefined,
    downloads: Downloads,
    onProgress: (progress: DownloadProgress) => void,
  ) {
    this.#context = context;
    this.#weights = weights;
    this.downloads = downloads;
    this.#onProgress = onProgress;
  }

  /**
   * Downloads the model's files ahead of time. For a new job, rank 0 also hashes the files. A job that has a checkpoint
   * downloads the files only if the checkpoint takes its frozen weights from them.
   * @throws WorkerError or StorageError
   */
  async prefetch(): Promise<void> {
    const { config } = this.#context;
    if (!(await this.downloads.isNewJob())) return await this.downloads.prefetchFrozenBase(this.source!);
    for (const { location, kind } of this.#onHub) await this.downloads.prefetchInitialWeights(location, kind);
    if (this.isReferenced) this.downloads.prefetchBaseModel(this.source!);
    if (config.rank > 0) return;
    await this.fetch();
    if (!onlyEvaluates(config)) await (this.isReferenced ? this.digests() : this.digestsOfCopies());
  }

  /** Runs on rank 0. Throws WorkerError if the model is an adapter whose base model has changed since its training. */
  async checkAdapterBase(): Promise<void> {
    const { name, adapter } = this.#weights?.source ?? {};
    const change = adapter?.baseFiles && baseFileChange(adapter.baseFiles, await this.digests());
    if (change === undefined) return;
    const problem = `the adapter ${adapter!.name} was trained on ${name}, whose file ${change}`;
    const advice =
      'restore it, or name a copy as base_model_name_or_path in adapter_config.json. ' +
      `To use other weights on purpose, remove ${lineageKey}.baseFiles from base_config.json`;
    throw new WorkerError({ class: 'configuration', reason: 'BaseModelChanged', message: `${problem}; ${advice}` });
  }

  /** Undefined unless the model starts from a Hugging Face model. */
  get source(): ModelLocation | undefined {
    return this.#weights?.source;
  }

  /**
   * Whether a new job's checkpoints refer to the base model's files instead of storing the frozen weights. False if
   * exporting the trained model would overwrite those files.
   */
  get isReferenced(): boolean {
    if (this.#weights?.isReferenced !== true) return false;
    if (onlyEvaluates(this.#context.config)) return true;
    const exported = modelDirectory(checkpointDirectory(this.#context), this.#context.config.job);
    return !`${this.#weights.source.name}/`.startsWith(`${exported}/`);
  }

  /** Returns the paths of the base model's files, and downloads the files if necessary. Throws WorkerError. */
  paths(): Promise<string[]> {
    const source = this.source!;
    this.#paths ??= source.commit === undefined ? fetchWeights(source) : this.downloads.fetch(source, 'model');
    return this.#paths.catch(throwAsWorkerError);
  }

  /**
   * Downloads and hashes the base model's files. To detect changes, rank 0 calls this before and after loading them.
   * @throws StorageError if the files have changed since the first call; WorkerError or StorageError for other failures
   */
  async digests(): Promise<BaseFile[]> {
    const paths = await this.paths();
    const digest = () => digestBaseFiles(paths, this.#onProgress).catch(throwAsWorkerError);
    const first = await (this.#digests ??= digest());
    const change = baseFileChange(first, await digest());
    if (change === undefined) return first;
    throw new StorageError('failed', `while ${this.source!.name} was read, its file ${change}`);
  }

  /**
   * Runs on rank 0. An export copies unused tensors, such as a vision tower, from the base model's files. This method
   * downloads and hashes the files that hold such tensors. Returns undefined if there are no such files.
   * @throws WorkerError or StorageError
   */
  async digestsOfCopies(): Promise<BaseFile[] | undefined> {
    const { source, copiedFrom = [] } = this.#weights ?? {};
    if (copiedFrom.length === 0) return undefined;
    const digest = async () =>
      await digestBaseFiles(await fetchFiles(source!, copiedFrom, this.#onProgress), this.#onProgress);
    return await (this.#digestsOfCopies ??= digest().catch(throwAsWorkerError));
  }

  /** Runs on rank 0. Returns whether the job is new. If it is new, first waits until the files are downloaded. */
  async fetchIfNewJob(): Promise<boolean> {
    const isNewJob = await this.downloads.isNewJob();
    if (isNewJob) await this.fetch();
    return isNewJob;
  }

  /** Whether this rank can read all weights without rank 0. */
  get areLocal(): boolean {
    const source = this.#weights?.source;
    return source !== undefined && source.adapter === undefined && isLocal(source);
  }

  /** Runs on rank 0. Resolves once the model's files are in this pod's Hub cache. Throws WorkerError. */
  async fetch(): Promise<CachedFile[]> {
    const files = await Array.fromAsync(this.#onHub, async ({ location, kind }) => {
      const paths = await this.downloads.fetch(location, kind).catch(throwAsWorkerError);
      return paths.map((path) => ({ repository: location.name, commit: location.commit!, name: basename(path) }));
    });
    return files.flat();
  }

  /**
   * Whether this rank can read a part of the pretrained weights for the other ranks. This requires that the weights are
   * sharded, and that all of `files` are in this pod's Hub cache.
   */
  canShareReading(files: readonly CachedFile[], state: TrainingState): boolean {
    if (this.#weights === undefined) return true;
    const { source, names } = this.#weights;
    const isCached = ({ repository, commit, name }: CachedFile) =>
      new HubCache(repository, process.env).find(commit, name) !== undefined;
    const { adapter } = source;
    const reachesAdapter =
      adapter === undefined || adapter.commit !== undefined || isS3(adapter.name) || existsSync(adapter.name);
    return sharded(allTensors(state)).some(({ name }) => names.has(name)) && files.every(isCached) && reachesAdapter;
  }

  get #onHub(): { location: ModelLocation; kind: WeightsKind }[] {
    const { source } = this.#weights ?? {};
    const all = [
      { location: source, kind: 'model' },
      { location: source?.adapter, kind: 'adapter' },
    ] as const;
    return all.flatMap(({ location, kind }) => (location?.commit === undefined ? [] : [{ location, kind }]));
  }
}

function throwAsWorkerError(cause: unknown): never {
  throw cause instanceof StorageError ? cause : new WorkerError(failureOf(cause, undefined), { cause });
}

/** Whether the model's weights are in a local folder, or are completely downloaded to this pod's Hub cache. */
export function isLocal({ name, commit }: ModelLocation): boolean {
  if (commit === undefined) return existsSync(name);
  const cache = new HubCache(name, process.env);
  const [whole, index] = weightsFiles.model.map((file) => cache.find(commit, file));
  if (whole !== undefined || index === undefined) return whole !== undefined;
  const shards = shardNamesOf(parseJson(name, index, readConfined(index, maxBytesOf(weightsFiles.model[1]!))));
  return shards?.every((shard) => cache.find(commit, shard) !== undefined) === true;
}

type ReadingGroup = Pick<ShardGroup, 'allGather' | 'receivers' | 'isRemote'>;

interface CachedFile {
  repository: string;
  commit: string;
  name: string;
}

/**
 * Fills `state` with random weights, or with the program's `initialWeights`, which rank 0 reads. If weights are
 * sharded, all ranks must call this function concurrently. Each rank that can reach `source` then reads a part.
 * @param refersToBase whether to skip frozen weights that stay in the base model's files. All ranks use rank 0's value.
 * @returns a human-readable summary of how `initialWeights` match the model
 */
export async function initializeWeights(
  context: Context,
  compute: Pick<ComputeLink, 'initialize'>,
  state: TrainingState,
  source: string | undefined,
  shards?: ReadingGroup,
  pretrained?: PretrainedFiles,
  refersToBase = pretrained?.isReferenced === true,
): Promise<MatchSummary | undefined> {
  if (source === undefined) return void (await compute.initialize({ state }));
  const places = placesOf(context);
  const { rank } = context.config;
  const group = hasShardedWeights(state) ? shards : undefined;
  const allGather = async <T>(own: T) =>
    (await group?.allGather('initialized', JSON.stringify(own)))?.map((text) => JSON.parse(text) as T) ?? [own];
  const [ofRank0] = await allGather({ files: (rank === 0 && (await pretrained?.fetch())) || [], refersToBase });
  const reads =
    rank === 0 ||
    (canReach(source, places.program, group!) && (pretrained?.canShareReading(ofRank0!.files, state) ?? true));
  const share = group && planReading(await allGather(reads), ranksPerCopy(allTensors(state)))[rank];
  const initialWeights = { source, context: places, receivers: group?.receivers, share };
  const request = { state, initialWeights, refersToBase: ofRank0!.refersToBase };
  const { match } = (reads && (await compute.initialize(request))) || {};
  // This all-gather is also a barrier. Until it completes, other ranks may still write to this rank's `state`.
  const results = await allGather({ names: rank === 0 ? match?.names : undefined });
  if (!reads) {
    const own = { ...state, tensors: sharded(state.tensors), frozen: sharded(state.frozen ?? []) };
    await compute.initialize({ state: own, received: results[0]!.names! });
  }
  return logMatch(context, match);
}

/** Like {@link initializeWeights}, but this rank reads all weights by itself. `state` must not be sharded. */
export async function readInitialWeights(
  context: Context,
  compute: Pick<ComputeLink, 'initialize'>,
  state: TrainingState,
  source: string,
  { isReferenced: refersToBase }: PretrainedFiles,
): Promise<MatchSummary | undefined> {
  const initialWeights = { source, context: placesOf(context) };
  const { match } = await compute.initialize({ state, initialWeights, refersToBase });
  return logMatch(context, match);
}

export function earlierModelRequest(context: Pick<Context, 'config' | 'environment'>): EarlierModelRequest {
  const { config } = context;
  const { job, dependencies } = config;
  return { directory: checkpointDirectory(context), job, dependencies, exportsModel: !onlyEvaluates(config) };
}

function placesOf(context: Context) {
  const module = moduleFile(context.config.training.program, programDirectory(process.env, process.cwd()));
  return {
    program: module === undefined ? process.cwd() : dirname(module),
    earlier: earlierModelRequest(context),
  };
}

function logMatch({ config, log }: Context, match: Initialized['match']): MatchSummary | undefined {
  if (match !== undefined && config.rank === 0) log[match.isPoor ? 'warn' : 'info'](match.messages.join('; '));
  return match;
}

/** Whether this pod can read `source`. A name such as `owner/model` counts as readable, since it may be on the Hub. */
function canReach(source: string, programFolder: string, { isRemote }: ReadingGroup): boolean {
  if (jobIn(source) !== undefined) return !isRemote;
  if (source.startsWith('file:')) return existsSync(new URL(source));
  return !/^\.{0,2}\//.test(source) || existsSync(resolve(programFolder, source));
}
