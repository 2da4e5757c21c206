import { busBytes } from '../communication/schedule/cost.ts';
import { type AllReduceTime, type Bucket, type LinkConstants } from '../communication/types.ts';
import { EngineError } from '../errors/engine-error.ts';
import { formatBytes } from '../format.ts';
import { crowdedGpuAdvice, type MemoryAccount } from './device-memory.ts';
import { type DeviceAllReduce, type Diagnostics, type MemoryPool } from './engine.ts';

/* Checks and measurements that run after NCCL has connected, before training. All ranks must call them together. */

/**
 * Runs each distinct collective once, so that an out-of-memory error in NCCL occurs now instead of during training.
 * NCCL picks an algorithm by a collective's kind and size, and allocates the algorithm's buffers on first use.
 * Throws like {@link DeviceAllReduce.check}.
 */
export function warmUpCollectives(allReduce: DeviceAllReduce, buckets: readonly Bucket[]): void {
  const distinct = new Map(
    buckets.map((bucket) => [`${bucket.phase} ${bucket.level} ${bucket.elements} ${bucket.elementBytes}`, bucket]),
  );
  for (const { phase, level, elements, elementBytes } of distinct.values()) {
    const [tensor] = allReduce.allocate([{ type: elementBytes === 2 ? 'bf16' : 'f32', shape: [elements] }]);
    allReduce.start({ bucket: 0, phase, level, first: 0, elements }, tensor!);
    allReduce.join(0);
  }
  // `allocate([])` waits for the collectives above to finish, and then returns their buffer to the memory pool.
  allReduce.allocate([]);
  allReduce.check();
}

/**
 * Checks that the GPU has room for the XLA executables. The driver allocates their memory only when they first run, so
 * without this check a lack of memory would not show until training starts.
 * @throws EngineError `outOfMemory` if less than `executablesBytes` is free
 */
export function requireRoomForExecutables({ executablesBytes }: MemoryAccount, pool: MemoryPool): void {
  const freeBytes = pool.freeBytes();
  if (freeBytes >= executablesBytes) return;
  const problem = `only ${formatBytes(freeBytes)} of GPU memory are left for the executables once NCCL has connected`;
  const advice = `${crowdedGpuAdvice}, or set a lower memory.budget, or set NCCL_NVLS_ENABLE=0`;
  throw new EngineError('outOfMemory', `${problem}; ${advice}`);
}

/** The all-reduce sizes to measure: 4 KiB to 256 MiB. For larger sizes, time is nearly proportional to size. */
const sizesBytes = Array.from({ length: 9 }, (_, at) => 4096 * 4 ** at);
/** Once an all-reduce takes this long, its latency is negligible, so larger sizes need not be measured. */
const longSeconds = 0.015;
const rounds = 3;
/**
 * The number of timed all-reduces in a measurement. They run back to back, as in training. One more all-reduce runs
 * before them to synchronize the ranks, and is not timed.
 */
const timedLaunches = 2;
/** Measured times are raised to this minimum. The clock may report 0, but the cost model needs positive times. */
const minSeconds = 1e-7;

/**
 * Times NCCL's all-reduce for several sizes with the GPU clock. All ranks get the same result.
 * Throws like {@link DeviceAllReduce.check}.
 * @param maxBytes the size of the largest gradient bucket. To save memory, sizes stop at `max(maxBytes, 16 MiB)`.
 */
export function calibrateDevices(
  engine: Pick<Diagnostics, 'mark' | 'between' | 'clearMarks'>,
  allReduce: DeviceAllReduce,
  worldSize: number,
  maxBytes: number,
): LinkConstants {
  const sizes = sizesBytes.filter((bytes) => bytes <= Math.max(maxBytes, 16 << 20));
  const [tensor] = allReduce.allocate([{ type: 'f32', shape: [Math.max(...sizes) / 4] }]);
  const measure = (bytes: number): number => {
    const launch = (bucket: number) => allReduce.start({ bucket, first: 0, elements: bytes / 4 }, tensor!);
    const end = (bucket: number) => {
      allReduce.join(bucket);
      return engine.mark();
    };
    launch(0);
    for (let count = 0; count < timedLaunches; count++) launch(1);
    return engine.between(end(0), end(1)) / 1000 / timedLaunches;
  };
  const times: AllReduceTime[] = [];
  for (const bytes of sizes) {
    const median = Array.from({ length: rounds }, () => measure(bytes)).toSorted((a, b) => a - b)[rounds >> 1]!;
    allReduce.startFromHost(2, Float32Array.of(median));
    const mean = allReduce.awaitOnHost(2)[0]! / worldSize;
    times.push({ bytes, seconds: Math.max(mean, times.at(-1)?.seconds ?? minSeconds) });
    if (mean > longSeconds && bytes >= 4 << 20) break;
  }
  engine.clearMarks();
  allReduce.allocate([]);
  const largest = times[times.length - 1]!;
  return {
    alphaSeconds: times[0]!.seconds,
    betaSecondsPerByte: largest.seconds / busBytes(largest.bytes, worldSize),
    gammaSecondsPerByte: 0,
    overheadSeconds: 0,
    allReduceTimes: times,
  };
}
