import { BinaryWriter, WireType } from '@bufbuild/protobuf/wire';
import type { GpuSettings } from './gpu-settings.ts';

/** How TensorFlow uses the machine. */
export interface SessionSettings {
  /** Threads that one op may use. */
  opThreads: number;
  /** Absent: only the CPU is used. */
  gpu?: GpuSettings;
}

/**
 * A serialized tensorflow.ConfigProto. Its fields: 1 device_count, 2 intra_op_parallelism_threads, 5 inter_op_parallelism_threads (1, since
 * ops run one after another), 6 gpu_options.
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
 * GPUOptions. Its fields: 4 allow_growth; 9 experimental, with 1 virtual_devices, which has 1 memory_limit_mb, and 12
 * disallow_retry_on_allocation_failure. Without that TensorFlow waits ten seconds before it says that memory is missing.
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
