import type { ReadingShare } from '../../checkpoint/pieces.ts';
import { wholeTensor } from '../../checkpoint/shards.ts';
import { chunkBytes, type StateLayout, totalBytes } from '../../checkpoint/state-buffer.ts';
import type { CompiledTraining } from '../../compile/build.ts';
import { elementsOf, type Handle } from '../../engine/tensor.ts';
import { AllReduceError } from '../../errors/all-reduce-error.ts';
import type { HostTensor, Shard, StateTensor } from '../../graph/saved-model.ts';
import type { PieceReceivers, PieceSender } from '../../membership/transfer/pieces.ts';
import { weightsError } from '../../models/files/read-weights.ts';
import { loadReads, planReads, type Read } from '../../models/files/sharded-reading.ts';
import type { SourceTensor } from '../../models/files/source-tensor.ts';
import { matchBaseWeights, openChecked } from '../../models/hugging-face/load-weights.ts';
import { padded } from '../../step/state-transfer.ts';

export interface ReadBaseRequest {
  /** The weights to read now. The base model is loaded in rounds, each of which fills the staging buffer once. */
  state: StateLayout<HostTensor>;
  /** The names of all weights to load from the base model, in this and all other rounds. */
  names: readonly string[];
  /** If set, this rank reads only its share of the weights, and sends each other rank the pieces that it needs. */
  sharing?: (ReadingShare & { receivers: PieceReceivers }) | undefined;
}

/** The compute thread's part in loading the weights of the base model. See rank/state/base-model.ts. */
export class BaseWeights {
  /** The device tensors of the uploaded weights, by name. */
  readonly uploaded = new Map<string, Handle>();
  /** The weights that the training step does not use. Validation may upload them. */
  readonly unused: StateTensor[] = [];
  readonly #training: CompiledTraining;
  readonly #buffers: SharedArrayBuffer[] = [];
  #sources: ReadonlyMap<string, SourceTensor> | undefined;
  #peers: PieceSender | undefined;

  constructor(training: CompiledTraining) {
    this.#training = training;
  }

  /** Throws ProgramError, StorageError or AllReduceError. */
  async read({ state: { tensors: targets }, names, sharing }: ReadBaseRequest): Promise<void> {
    const { model, initializers } = this.#training;
    const all = (this.#sources ??= await this.#match(new Set(names)));
    const sources = targets.map(({ name }) => all.get(name)!);
    // Imported lazily, so that compute threads that send no pieces do not load gRPC.
    if (sharing)
      this.#peers ??= new (await import('../../membership/transfer/pieces.ts')).PieceSender(sharing.receivers);
    const series = { totalBytes: totalBytes(initializers.frozen!), buffers: this.#buffers };
    try {
      const reads = readsOf(sources, sharing?.reader ?? wholeTensor);
      const forRanks = reads.map((read) => ({ ...read, ranks: sharing?.ranks }));
      await loadReads(forRanks, { targets, peers: this.#peers, series });
    } catch (cause) {
      throw cause instanceof AllReduceError ? cause : weightsError(model.pretrained!.source!.name, cause);
    }
  }

  /** Copies the tensors to the device, after which the caller may overwrite them. Throws EngineError. */
  upload(tensors: readonly HostTensor[]): void {
    const { graph, request } = this.#training;
    for (const tensor of tensors) {
      const constant = graph.constants.find(({ weight }) => weight === tensor.name);
      if (constant === undefined) {
        this.unused.push({ ...tensor, data: tensor.data.slice() as Float32Array });
        continue;
      }
      const { shape, dtype, storage } = graph.values[constant.value]!;
      this.uploaded.set(tensor.name, request.engine.upload(padded(tensor).data, shape, dtype, storage));
    }
  }

  /** Call after the last round. */
  close(): void {
    this.#peers?.[Symbol.dispose]();
    this.#buffers.length = 0;
    this.#sources = undefined;
  }

  async #match(names: ReadonlySet<string>): Promise<ReadonlyMap<string, SourceTensor>> {
    const pretrained = this.#training.model.pretrained!;
    const layout = { tensors: this.#training.initializers.frozen!.filter(({ name }) => names.has(name)) };
    return matchBaseWeights(pretrained, layout, await openChecked(pretrained.source!, 'model'));
  }
}

/**
 * Plans which values `reader` reads. A large, untransposed weight, such as stacked MoE experts, is split among the
 * readers separately from the other weights, so that each rank reads exactly its own shard.
 */
function readsOf(sources: readonly SourceTensor[], reader: Shard): Read[] {
  const { large = [], others = [] } = Object.groupBy(sources, ({ shape, transposed }) =>
    !transposed && 4 * elementsOf(shape) >= reader.count * chunkBytes ? 'large' : 'others',
  );
  return [...large.map((source) => [source]), others].flatMap((group) => planReads(group, reader));
}
