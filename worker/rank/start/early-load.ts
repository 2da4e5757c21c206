import { isDeepStrictEqual } from 'node:util';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allocateState, type StateLayout } from '../../checkpoint/state-buffer.ts';
import type { MatchSummary } from '../../model-files/initial-weights.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { ReplicatedState } from '../compute/messages.ts';
import type { Context } from '../context.ts';
import { type PretrainedFiles, readInitialWeights } from '../state/initial-weights.ts';

/** A state buffer that holds the state of step 0. */
export interface LoadedState {
  buffer: TrainingState;
  /** How the initial weights match the model. */
  match: MatchSummary | undefined;
}

/**
 * Loads the pretrained weights of a new job while its step compiles. That needs a replicated state: the shards of any
 * other are read by all ranks together, once they are connected.
 */
export class EarlyLoad {
  readonly #context: Context;
  readonly #compute: Pick<ComputeLink, 'initialize'>;
  readonly #files: Pick<PretrainedFiles, 'areReady'>;
  #started: { layout: StateLayout; loading: Promise<LoadedState | undefined> } | undefined;

  constructor(context: Context, compute: Pick<ComputeLink, 'initialize'>, files: Pick<PretrainedFiles, 'areReady'>) {
    this.#context = context;
    this.#compute = compute;
    this.#files = files;
  }

  /** Only the first call has an effect. Throws WorkerError or StorageError. */
  async start(state: ReplicatedState): Promise<void> {
    this.#started ??= { layout: state.layout, loading: this.#load(state) };
    await this.#started.loading;
  }

  /** Undefined if nothing was loaded, or if the search went on to another layout because the step did not fit. */
  async take(layout: StateLayout): Promise<LoadedState | undefined> {
    const started = this.#started;
    this.#started = undefined;
    const loaded = await started?.loading;
    return isDeepStrictEqual(started?.layout, layout) ? loaded : undefined;
  }

  async #load({ layout, initialWeights }: ReplicatedState): Promise<LoadedState | undefined> {
    const { config, settings } = this.#context;
    // NCCL broadcasts faster than a rank reads. On CPUs, the broadcast takes several times as long.
    if (config.rank > 0 && settings.device === 'gpu') return undefined;
    if (!(await this.#files.areReady())) return undefined;
    const buffer = allocateState(layout);
    return { buffer, match: await readInitialWeights(this.#context, this.#compute, buffer, initialWeights) };
  }
}
