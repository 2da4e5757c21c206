import { BinaryWriter, WireType } from '@bufbuild/protobuf/wire';
import type { GpuSettings } from './gpu-settings.ts';

export interface SessionSettings {
  /** Threads that one op may use. */
  opThreads: number;
  /** If absent, only the CPU is used. */
  gpu?: GpuSettings;
}

/**
 * Serializes a tensorflow.ConfigProto. Field numbers: 1 device_count, 2 intra_op_parallelism_threads, 5
 * inter_op_parallelism_threads (always 1, because ops run sequentially), 6 gpu_options.
 */
export function sessionConfig({ opThreads, gpu }: SessionSettings): Uint8Array {
  const config = new BinaryWriter();
  for (const [device, count] of [
    ['CPU', 1],
    ['GPU', gpu === undefined ? 0 : 1],
  ] as const) {
    // An entry of the map: its key is field 1, its value field 2.
    const entry = config.tag(1, WireType.LengthDelimited).fork();
    entry.tag(1, WireType.LengthDelimited).string(device).tag(2, WireType.Varint).int32(count).join();
  }
  config.tag(2, WireType.Varint).int32(opThreads).tag(5, WireType.Varint).int32(1);
  if (gpu !== undefined) config.tag(6, WireType.LengthDelimited).bytes(gpuOptions(gpu));
  return config.finish();
}

/**
 * Serializes GPUOptions. Field numbers: 4 allow_growth, 9.1.1 experimental.virtual_devices.memory_limit_mb, 9.12
 * experimental.disallow_retry_on_allocation_failure. Without the last, TensorFlow retries for ten seconds before
 * reporting out of memory.
 */
function gpuOptions({ memoryLimitMib, allocator }: GpuSettings): Uint8Array {
  const options = new BinaryWriter();
  const isLimited = memoryLimitMib !== undefined && allocator === 'pool';
  if (!isLimited) options.tag(4, WireType.Varint).bool(true);
  const experimental = options.tag(9, WireType.LengthDelimited).fork();
  if (isLimited) {
    const devices = experimental.tag(1, WireType.LengthDelimited).fork();
    devices.tag(1, WireType.Bit32).float(memoryLimitMib).join();
  }
  experimental.tag(12, WireType.Varint).bool(true).join();
  return options.finish();
}
