import { BinaryWriter, WireType } from '@bufbuild/protobuf/wire';

/**
 * Serializes a tensorflow.ConfigProto. Field numbers: 2 intra_op_parallelism_threads, 5 inter_op_parallelism_threads
 * (always 1, because ops run sequentially).
 */
export function sessionConfig(opThreads: number): Uint8Array {
  return new BinaryWriter().tag(2, WireType.Varint).int32(opThreads).tag(5, WireType.Varint).int32(1).finish();
}
