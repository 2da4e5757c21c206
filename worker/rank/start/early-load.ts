import { isDeepStrictEqual } from 'node:util';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allocateState, hasShardedWeights, mapTensors, type StateLayout } from '../../checkpoint/state-buffer.ts';
import type { MatchSummary } from '../../models/files/initial-weights.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { Context } from '../context.ts';
import type { Group } from '../group/group.ts';
import type { Retained } from '../group/retained.ts';
import { initializeWeights, type PretrainedFiles, readInitialWeights } from '../state/initial-weights.ts';
import { exchangePieces } from '../state/shard-group.ts';

/** A state buffer that holds the state of step 0. With sharded weights, only rank 0's has the replicated tensors. */
export interface LoadedState {
  layout: StateLayout;
  buffer: TrainingState;
  /** How the initial weights match the model. */
  match: MatchSummary | undefined;
}

interface Parts {
  compute: Pick<ComputeLink, 'initialize'>;
  files: PretrainedFiles;
  retained: Retained;
  /** Resolves once this rank has joined. */
  joined: Promise<Group>;
  /** Collects what must be closed before the next attempt. */
  open: DisposableStack;
}

/**
 * Fills the state buffer of a new job with pretrained weights while rank 0 compiles. The other ranks learn of its plan
 * only afterwards, so it tells them the layout of the state beforehand.
 */
export class EarlyLoad {
  readonly #context: Context;
  readonly #parts: Parts;
  readonly #proposed = Promise.withResolvers<StateLayout>();
  #loading: Promise<LoadedState | undefined> | undefined;

  constructor(context: Context, parts: Parts) {
    this.#context = context;
    this.#parts = parts;
  }

  /** The ranks that have pretrained weights call it, before {@link take}. Throws WorkerError or StorageError. */
  async start(source: string): Promise<void> {
    this.#loading = this.#load(source);
    await this.#loading;
  }

  /** Takes the layout of a plan that is about to compile. Only the first call on rank 0 has an effect. */
  propose(layout: StateLayout): void {
    this.#proposed.resolve(layout);
  }

  /** Undefined if nothing was loaded, or if the search went on to another layout because the step did not fit. */
  async take(layout: StateLayout): Promise<LoadedState | undefined> {
    const loaded = await (this.#loading ?? this.#decline());
    this.#loading = undefined;
    return isDeepStrictEqual(loaded?.layout, layout) ? loaded : undefined;
  }

  /** Other ranks may wait for this one's answer, e.g. if `initialWeights` depends on a file that only rank 0 has. */
  async #decline(): Promise<undefined> {
    const { member } = await this.#parts.joined;
    member.allGather('layout', '').catch(() => {}); // the member reports the end of the attempt
  }

  async #load(source: string): Promise<LoadedState | undefined> {
    const context = this.#context;
    const { compute, files, retained, joined, open } = this.#parts;
    const group = await joined;
    const layout = await this.#agreeOnLayout(group);
    if (layout === undefined) return undefined;
    if (hasShardedWeights(layout)) {
      const buffer = allocateState(layout);
      using services = open.use(new DisposableStack());
      const pieces = await exchangePieces(context, { group, retained }, buffer, services);
      return { layout, buffer, match: await initializeWeights(context, compute, buffer, source, pieces, files) };
    }
    // NCCL broadcasts faster than a rank reads. On CPUs, the broadcast takes several times as long.
    const reads = context.config.rank === 0 || (context.settings.device === 'cpu' && files.areLocal);
    if (!reads) return undefined;
    const buffer = allocateState(layout);
    return { layout, buffer, match: await readInitialWeights(context, compute, buffer, source, files) };
  }

  /** This rank's layout, once rank 0 has the files. Undefined if the job has a checkpoint or a survivor. */
  async #agreeOnLayout({ member }: Group): Promise<StateLayout | undefined> {
    const { rank } = this.#context.config;
    const { files, retained } = this.#parts;
    const isNew = retained.buffer === undefined && (rank > 0 || (await files.fetchIfNewJob()));
    const proposed = isNew && rank === 0 ? await this.#proposed.promise : {};
    const answers = await member.allGather('layout', isNew ? JSON.stringify(proposed) : '');
    if (answers.includes('')) return undefined;
    return mapTensors(JSON.parse(answers[0]!) as StateLayout, ({ shard, ...tensor }) =>
      shard === undefined ? tensor : { ...tensor, shard: { index: rank % shard.count, count: shard.count } },
    );
  }
}
