import { shardElements } from '../../communication/schedule/sharding.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { ValueId, Variable } from '../../graph/graph.ts';
import type { GradientBuffer } from './gradient-buffers.ts';
import type { LocalId, SegmentBuilder } from './segment-builder.ts';

/**
 * Moves tensors into and out of a sharded gradient buffer within one segment. The layout is described in
 * communication/schedule/sharding.ts. The shard index is an input, so all ranks share their executables.
 */
export class ShardLayout {
  readonly segment: SegmentBuilder;
  readonly #buffer: GradientBuffer;
  readonly #shards: number;
  readonly #shardIndex: ValueId;

  constructor(segment: SegmentBuilder, buffer: GradientBuffer, shards: number, shardIndex: ValueId) {
    this.segment = segment;
    this.#buffer = buffer;
    this.#shards = shards;
    this.#shardIndex = shardIndex;
  }

  /** Overwrites the buffer with one whole tensor per variable. */
  write(tensorOf: (variable: Variable) => LocalId): void {
    this.#assign((variable) => this.#toMatrix(tensorOf(variable)));
  }

  /** Overwrites the buffer with this rank's shards. They fill all rows, since the all-gather replaces the others. */
  writeShards(shardOf: (variable: Variable) => LocalId): void {
    this.#assign((variable) => {
      // Keeps XLA from computing a shard once for every row.
      const x = this.#call('Materialize', { x: shardOf(variable) }, [1, this.columnsOf(variable)]);
      return this.#call('Tile', { x }, [this.#shards, this.columnsOf(variable)], { reps: [this.#shards, 1] });
    });
  }

  /** The whole tensor that the buffer holds for a variable. */
  read(variable: Variable): LocalId {
    const x = this.#call('Identity', { x: this.#matrixOf(variable) }, [this.#shards * this.columnsOf(variable)]);
    return this.#call('Slice', { x }, variable.shape, { begin: [0], size: [elementsOf(variable.shape)] });
  }

  readShard(variable: Variable): LocalId {
    return this.#ownRow(this.#matrixOf(variable));
  }

  /** This rank's shard of a whole tensor. */
  shardOf(tensor: LocalId): LocalId {
    return this.#ownRow(this.#toMatrix(tensor));
  }

  columnsOf({ shape }: Pick<Variable, 'shape'>): number {
    return shardElements(elementsOf(shape), this.#shards);
  }

  #assign(matrixOf: (variable: Variable) => LocalId): void {
    const { value, members, buckets } = this.#buffer;
    const matrices = new Map(members.map(({ variable }) => [variable.index, matrixOf(variable)]));
    const tensors = buckets.map(({ bucket: { parts, elements } }) => {
      const used = parts.reduce((sum, { length }) => sum + length, 0);
      const blocks = parts.map((part) =>
        this.#columns(matrices.get(part.variable) as LocalId, part.first, part.length),
      );
      const x = this.#call('Concat', { tensors: blocks }, [this.#shards, used], { axis: 1 });
      const paddings = [0, elements / this.#shards - used].map((after) => [0, after]);
      return this.#call('PadV2', { x }, [elements], { paddings, constantValue: 0 });
    });
    const { shape } = this.segment.typeOf(this.segment.use(value));
    this.segment.assign(value, this.#call('Concat', { tensors }, shape, { axis: 0 }));
  }

  #matrixOf(variable: Variable): LocalId {
    const tensors = this.#buffer.buckets.flatMap(({ bucket: { parts, elements }, first }) => {
      const part = parts.find((each) => each.variable === variable.index);
      if (part === undefined) return [];
      const [x, shape] = [this.segment.use(this.#buffer.value), [this.#shards, elements / this.#shards]];
      return this.#columns(
        this.#call('Slice', { x }, shape, { begin: [first], size: [elements] }),
        part.offset,
        part.length,
      );
    });
    return this.#call('Concat', { tensors }, [this.#shards, this.columnsOf(variable)], { axis: 1 });
  }

  #toMatrix(tensor: LocalId): LocalId {
    const type = this.segment.typeOf(tensor);
    const [elements, columns] = [elementsOf(type.shape), this.columnsOf(type)];
    const x = this.#call('Identity', { x: tensor }, [elements]);
    const paddings = [[0, this.#shards * columns - elements]];
    return this.#call('PadV2', { x }, [this.#shards, columns], { paddings, constantValue: 0 });
  }

  #columns(x: LocalId, first: number, length: number): LocalId {
    const size = [this.#shards, length];
    return this.#call('Slice', { x }, size, { begin: [0, first], size });
  }

  #ownRow(x: LocalId): LocalId {
    const inputs = { x, indices: this.segment.use(this.#shardIndex) };
    return this.#call('GatherV2', inputs, this.segment.typeOf(x).shape.slice(1), { axis: 0 });
  }

  /** The lowering reshapes the result to `shape`. */
  #call(kernel: string, inputs: Record<string, LocalId | LocalId[]>, shape: readonly number[], attrs = {}): LocalId {
    return this.segment.call(kernel, inputs, { shape, type: 'f32' }, attrs);
  }
}
