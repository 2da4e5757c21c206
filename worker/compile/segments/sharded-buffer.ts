import { rowElements, shardElements } from '../../communication/schedule/sharding.ts';
import type { Bucket } from '../../communication/types.ts';
import { elementsOf } from '../../engine/tensor.ts';
import type { ValueId } from '../../graph/graph.ts';
import { fill, type LocalId, type SegmentBuilder } from './segment-builder.ts';

/** The operand of one reduce-scatter or all-gather. The layout is described in communication/schedule/sharding.ts. */
export interface ShardedBuffer<Member> {
  value: ValueId;
  bucket: Bucket & { shards: number };
  /** `offset` and `length` are in columns. */
  members: readonly { member: Member; offset: number; length: number }[];
}

/** Lays out a buffer with the shards of `tensors` side by side. */
export function layOut<Member extends { shape: readonly number[] }>(
  tensors: readonly Member[],
  shards: number,
): Pick<ShardedBuffer<Member>, 'members'> & { elements: number } {
  let columns = 0;
  const members = tensors.map((member) => {
    const [offset, length] = [columns, shardElements(elementsOf(member.shape), shards)];
    columns += length;
    return { member, offset, length };
  });
  return { members, elements: shards * rowElements(columns) };
}

/** Moves tensors into and out of sharded buffers. The shard index is an input, so all ranks share their executables. */
export class ShardCopies {
  readonly segment: SegmentBuilder;
  readonly #shards: number;
  readonly #shardIndex: ValueId;

  constructor(segment: SegmentBuilder, shards: number, shardIndex: ValueId) {
    this.segment = segment;
    this.#shards = shards;
    this.#shardIndex = shardIndex;
  }

  /** Overwrites the buffer with one whole tensor per member. */
  write<Member>(buffer: ShardedBuffer<Member>, tensorOf: (member: Member) => LocalId): void {
    const matrices = buffer.members.map(({ member }) => this.#toMatrix(tensorOf(member)));
    this.segment.assign(buffer.value, this.#sideBySide(buffer, matrices, this.#shards));
  }

  /** Overwrites this rank's row of the buffer with one shard per member. */
  writeShards<Member>(buffer: ShardedBuffer<Member>, shardOf: (member: Member) => LocalId): void {
    const shards = buffer.members.map(({ member, length }) => this.#reshape(shardOf(member), [1, length]));
    const x = this.#matrixOf(buffer);
    const inputs = { x, row: this.#sideBySide(buffer, shards, 1), index: this.segment.use(this.#shardIndex) };
    this.segment.assign(buffer.value, this.segment.call('UpdateRow', inputs, this.segment.typeOf(x)));
  }

  /** The whole tensor of each member. */
  read<Member extends { shape: readonly number[] }>(buffer: ShardedBuffer<Member>): [Member, LocalId][] {
    const matrix = this.#matrixOf(buffer);
    return buffer.members.map(({ member, offset, length }) => {
      const flat = this.#reshape(this.#slice(matrix, [0, offset], [this.#shards, length]), [this.#shards * length]);
      return [member, this.#reshape(this.#slice(flat, [0], [elementsOf(member.shape)]), member.shape)];
    });
  }

  /** This rank's shard of each member. */
  readShards<Member>(buffer: ShardedBuffer<Member>): [Member, LocalId][] {
    const row = this.#ownRow(this.#matrixOf(buffer));
    return buffer.members.map(({ member, offset, length }) => [member, this.#slice(row, [offset], [length])]);
  }

  /** This rank's shard of a whole tensor. */
  shardOf(tensor: LocalId): LocalId {
    return this.#ownRow(this.#toMatrix(tensor));
  }

  /** Concatenates matrices in the buffer's element type, and pads the result to its width. */
  #sideBySide({ value, bucket }: ShardedBuffer<unknown>, matrices: readonly LocalId[], rows: number): LocalId {
    const { segment } = this;
    const [{ type }, columns] = [segment.typeOf(segment.use(value)), bucket.elements / this.#shards];
    const unused = matrices.reduce((left, x) => left - segment.typeOf(x).shape[1]!, columns);
    const tensors = [...matrices, ...(unused > 0 ? [fill(segment, [rows, unused], 0)] : [])].map((x) =>
      segment.call('Identity', { x }, { ...segment.typeOf(x), type }),
    );
    return segment.call('Concat', { tensors }, { shape: [rows, columns], type }, { axis: 1 });
  }

  #matrixOf({ value, bucket }: ShardedBuffer<unknown>): LocalId {
    return this.#reshape(this.segment.use(value), [this.#shards, bucket.elements / this.#shards]);
  }

  #toMatrix(tensor: LocalId): LocalId {
    const elements = elementsOf(this.segment.typeOf(tensor).shape);
    const shape = [this.#shards, shardElements(elements, this.#shards)];
    if (elementsOf(shape) === elements) return this.#reshape(tensor, shape);
    const padding = { paddings: [[0, elementsOf(shape) - elements]], constantValue: 0 };
    return this.#call('PadV2', this.#reshape(tensor, [elements]), shape, padding);
  }

  #ownRow(x: LocalId): LocalId {
    const { shape, type } = this.segment.typeOf(x);
    return this.segment.call('Row', { x, index: this.segment.use(this.#shardIndex) }, { shape: shape.slice(1), type });
  }

  #slice(x: LocalId, begin: readonly number[], size: readonly number[]): LocalId {
    return this.#call('Slice', x, size, { begin, size });
  }

  #reshape(x: LocalId, shape: readonly number[]): LocalId {
    return this.#call('Identity', x, shape);
  }

  /** The lowering reshapes the result to `shape`. */
  #call(kernel: string, x: LocalId, shape: readonly number[], attrs = {}): LocalId {
    return this.segment.call(kernel, { x }, { ...this.segment.typeOf(x), shape }, attrs);
  }
}
