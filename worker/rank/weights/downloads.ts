import { ProgramError } from '../../errors/program-error.ts';
import type { Member } from '../../membership/member.ts';
import type { DownloadProgress } from '../../models/hugging-face/repository.ts';
import { fetchWeights, type WeightsKind } from '../../models/hugging-face/weight-files.ts';
import type { ModelLocation } from '../../program/pretrained.ts';
import type { Context } from '../context.ts';
import type { StoredJob } from './plan.ts';
import { findStoredFacts } from './stored-facts.ts';

/** What rank 0 finds in the job's storage when an attempt begins. */
interface JobState {
  isNew: boolean;
  /** The base model on the Hub that holds the frozen weights, if the newest checkpoint omits these weights. */
  referenced?: ModelLocation | undefined;
  /**
   * Set if the job resumes another job's checkpoint (`checkpoint.resumeFrom`), and that checkpoint refers to a base
   * model. The location in the checkpoint may be outdated, so the model is downloaded only once the program opens it.
   */
  inheritsReference?: boolean;
}

/**
 * Downloads weights from the Hugging Face Hub for one attempt. A download begins as soon as the job is certain to need
 * the files, which is usually before the data is tokenized.
 *
 * The pod of rank 0 downloads the initial weights. A frozen base model is read again in every attempt, so the other
 * pods download it too, unless rank 0 sends them the weights. The ranks of a pod divide the files.
 */
export class Downloads {
  readonly #context: Context;
  readonly #onProgress: (progress: DownloadProgress) => void;
  readonly #state = Promise.withResolvers<JobState>();
  readonly #started = new Map<string, Promise<string[]>>();
  #isNeededByOtherPods: boolean;

  /** @param onProgress may throw to cancel the downloads */
  constructor(context: Context, onProgress: (progress: DownloadProgress) => void) {
    this.#context = context;
    this.#onProgress = onProgress;
    this.#isNeededByOtherPods = context.config.memory.sharding !== 'Full';
    this.#state.promise.catch(() => {});
  }

  /** Starts the first download, if any. Every rank must call this after it joins the attempt. Throws StorageError. */
  async begin(member: Pick<Member, 'allGather'>): Promise<void> {
    const agree = async () => {
      const own = this.#context.config.rank === 0 ? JSON.stringify(await readJobState(this.#context)) : '';
      return JSON.parse((await member.allGather('job', own))[0]!) as JobState;
    };
    this.#state.resolve(agree());
    const { referenced } = await this.#state.promise;
    if (referenced !== undefined) await this.prefetch(referenced, 'model', true);
  }

  async isNewJob(): Promise<boolean> {
    return (await this.#state.promise).isNew;
  }

  get isInFirstPod(): boolean {
    const { rank, processesPerWorker } = this.#context.config;
    return rank < processesPerWorker;
  }

  /** Resolves once the running downloads that this pod needs have succeeded or failed. */
  async settled(): Promise<void> {
    await this.#state.promise;
    if (this.downloadsBaseModel) await Promise.allSettled(this.#started.values());
  }

  /**
   * Called when the program opens a Hugging Face model. For a built-in program, starts downloading the weights. For a
   * custom program, does nothing, because such a program may never load the weights.
   */
  opened(location: ModelLocation, kind: WeightsKind): void {
    const { program, parameters } = this.#context.config.training;
    if (program.builtin !== undefined) void this.prefetch(location, kind, parameters['lora'] !== undefined);
  }

  /**
   * Starts a download if this pod is certain to need the files. A later {@link fetch} reports any error.
   * @param isFrozen whether a new job leaves its frozen weights in these files
   */
  async prefetch(location: ModelLocation, kind: WeightsKind, isFrozen: boolean): Promise<void> {
    const state = await this.#state.promise.catch(() => undefined);
    if (state === undefined || location.commit === undefined) return;
    const isBaseModel = kind === 'model' && (state.isNew ? isFrozen : state.referenced || state.inheritsReference);
    if (isBaseModel ? this.downloadsBaseModel : state.isNew && this.isInFirstPod) void this.fetch(location, kind);
  }

  /** Whether this pod downloads a base model, instead of getting its weights from other pods. */
  get downloadsBaseModel(): boolean {
    return this.isInFirstPod || this.#isNeededByOtherPods;
  }

  /** Cancels the base model's download in all pods except rank 0's. Call this if the other pods do not need it. */
  cancelInOtherPods(): void {
    this.#isNeededByOtherPods = false;
  }

  /** Downloads the files once, and resolves to their paths. Throws ProgramError. */
  fetch({ name, commit }: ModelLocation, kind: WeightsKind): Promise<string[]> {
    const key = JSON.stringify([name, commit, kind]);
    if (this.#started.has(key)) return this.#started.get(key)!;
    const { rank, processesPerWorker } = this.#context.config;
    const onProgress = (progress: DownloadProgress) => {
      if (!this.downloadsBaseModel) throw new Error('this pod does not need the files');
      this.#onProgress(progress);
    };
    const share = { index: rank % processesPerWorker, count: processesPerWorker };
    const download = fetchWeights({ name, commit }, onProgress, kind, share);
    download.catch((error: unknown) => {
      // Log one warning per pod, unless the download was cancelled. Rank 0's pod needs no warning, because a download
      // error in that pod fails the attempt.
      if (this.isInFirstPod || share.index > 0 || !(error instanceof ProgramError)) return;
      this.#context.log.warn(`this pod cannot download ${name}, so other pods send it the weights: ${error.message}`);
    });
    this.#started.set(key, download);
    return download;
  }
}

async function readJobState(context: Context): Promise<JobState> {
  const { job, earlierJob } = await findStoredFacts(context);
  const referenced = baseModelOf(job);
  const isNew = job.checkpoints.length === 0 && context.config.checkpoint.resumeFrom === undefined;
  return { isNew, referenced, inheritsReference: earlierJob !== undefined && baseModelOf(earlierJob) !== undefined };
}

/** The base model that the job's newest checkpoint refers to. */
function baseModelOf({ checkpoints }: StoredJob): ModelLocation | undefined {
  const layout = checkpoints.toSorted((a, b) => b.step - a.step).find((file) => file.layout)?.layout;
  const source = layout?.referenced.length ? layout.model?.pretrained?.source : undefined;
  return source && { name: source.name, commit: source.commit };
}
