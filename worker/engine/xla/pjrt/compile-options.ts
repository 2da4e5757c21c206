import { BinaryWriter, WireType } from '@bufbuild/protobuf/wire';
import type { XlaOptions } from './client.ts';

/** Field numbers of xla/pjrt/proto/compile_options.proto. */
const compileOptions = { executableBuildOptions: 3, envOptionOverrides: 7 };
const buildOptions = { numReplicas: 4, numPartitions: 5 };
const mapEntry = { key: 1, value: 2 };
const override = { string: 1, bool: 2, int: 3, double: 4 };

/** Serializes a `CompileOptionsProto` for one device. */
export function encodeCompileOptions(options: XlaOptions): Uint8Array {
  const writer = new BinaryWriter();
  writer.tag(compileOptions.executableBuildOptions, WireType.LengthDelimited).fork();
  writer.tag(buildOptions.numReplicas, WireType.Varint).int64(1);
  writer.tag(buildOptions.numPartitions, WireType.Varint).int64(1).join();
  for (const [name, value] of Object.entries(options)) {
    writer.tag(compileOptions.envOptionOverrides, WireType.LengthDelimited).fork();
    writer.tag(mapEntry.key, WireType.LengthDelimited).string(name);
    writer.tag(mapEntry.value, WireType.LengthDelimited).fork();
    if (typeof value === 'string') writer.tag(override.string, WireType.LengthDelimited).string(value);
    else if (typeof value === 'boolean') writer.tag(override.bool, WireType.Varint).bool(value);
    else if (Number.isInteger(value)) writer.tag(override.int, WireType.Varint).int64(value);
    else writer.tag(override.double, WireType.Bit64).double(value);
    writer.join().join();
  }
  return writer.finish();
}
