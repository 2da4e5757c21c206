import { EngineError, type EngineSettings } from '../engine.ts';
import type { ImageFormat } from '../formats.ts';
import { gpuMemoryLimitMib } from '../install/cuda/memory-limit.ts';

/** Settings for a GPU besides {@link EngineSettings}. */
export interface GpuSettings {
  precision: EngineSettings['precision'];
  /** Uses only kernels that return the same bits in every run. */
  deterministic: boolean;
  /** Undefined: no limit. */
  memoryLimitMib: number | undefined;
  /**
   * What allocates memory on the GPU.
   *
   * - `own`: our own allocator, except for outputs of TensorFlow's ops. After the first steps it no longer calls the driver. Keeps to a limit.
   * - `driver`: the driver's. Takes no more than is needed, but costs 1 to 2 % of a step's time. Ignores a limit.
   * - `pool`: TensorFlow's. As fast as `own`, but takes up to a fifth more memory. Keeps to a limit.
   */
  allocator: 'pool' | 'driver' | 'own';
  /** Whether `driver` may replace `own` where that cannot work. Not if somebody has chosen `own` by name, or set a limit. */
  mayFallBack: boolean;
  /** See `ConvolutionChoices.imageFormats`. */
  imageFormats: readonly ImageFormat[];
}

type Env = Readonly<Record<string, string | undefined>>;

/**
 * Reads the settings from the environment:
 *
 * - HAYATE_GPU_MEMORY_LIMIT_MIB
 * - HAYATE_GPU_ALLOCATOR: own, driver or pool
 * - HAYATE_GPU_DETERMINISTIC: 0 or 1
 * - HAYATE_GPU_LAYOUT: NHWC or NCHW for images in that order, even if the other is faster; plain for graphs as they were captured
 *
 * Throws EngineError `engineMissing` that names all wrong values.
 */
export function gpuSettings(precision: EngineSettings['precision'], env: Env): GpuSettings {
  refuseUnknown(env);
  const memoryLimitMib = gpuMemoryLimitMib(env);
  return {
    precision,
    deterministic: env['HAYATE_GPU_DETERMINISTIC'] === '1',
    memoryLimitMib,
    // With a limit `pool` takes the place of `driver`, which ignores it: a step used 5.2 GB with a limit of 4 GB.
    allocator: allocatorOf(env['HAYATE_GPU_ALLOCATOR'], memoryLimitMib !== undefined),
    mayFallBack: (env['HAYATE_GPU_ALLOCATOR'] ?? '') === '' && memoryLimitMib === undefined,
    imageFormats: layouts[env['HAYATE_GPU_LAYOUT'] ?? ''] as readonly ImageFormat[],
  };
}

const allocators = ['own', 'driver', 'pool'] as const;

function allocatorOf(name: string | undefined, isLimited: boolean): GpuSettings['allocator'] {
  const asked = allocators.find((known) => known === name) ?? 'own';
  return isLimited && asked === 'driver' ? 'pool' : asked;
}

const layouts: Readonly<Record<string, readonly ImageFormat[]>> = {
  '': ['NHWC', 'NCHW'],
  NHWC: ['NHWC'],
  NCHW: ['NCHW'],
  plain: [],
};

const choices: Readonly<Record<string, readonly string[]>> = {
  HAYATE_GPU_ALLOCATOR: allocators,
  HAYATE_GPU_DETERMINISTIC: ['0', '1'],
  HAYATE_GPU_LAYOUT: Object.keys(layouts).filter((name) => name !== ''),
};

function refuseUnknown(env: Env): void {
  const limit = env['HAYATE_GPU_MEMORY_LIMIT_MIB'] ?? '';
  const problems = Object.entries(choices).flatMap(([name, values]) => {
    const value = env[name] ?? '';
    return value === '' || values.includes(value) ? [] : [`${name}: "${value}" is none of ${values.join(', ')}`];
  });
  if (limit !== '' && gpuMemoryLimitMib(env) === undefined) {
    problems.push(`HAYATE_GPU_MEMORY_LIMIT_MIB: "${limit}" is no number of MiB above 0`);
  }
  if (problems.length > 0) throw new EngineError('engineMissing', problems.join('; '));
}

/**
 * Environment variables that TensorFlow and CUDA read before the first kernel, as name, value, name, value and so on.
 *
 * - CUDA_DEVICE_MAX_CONNECTIONS: streams that share a connection to the GPU wait for each other, so each needs its own. But processes that
 *   share a GPU by MPS take connections from one pool, and with 32 for each process the fourth found none.
 * - TF_CUDNN_WORKSPACE_LIMIT_IN_MB: convolutions in TF32 need little workspace, but with a limit of 256 MiB the first one of AlexNet took
 *   three seconds on an H200.
 */
export function gpuEnvironment({ precision, deterministic, allocator }: GpuSettings): string[] {
  return [
    'CUDA_DEVICE_MAX_CONNECTIONS',
    '8',
    ...(precision === 'tf32' ? ['TF_CUDNN_WORKSPACE_LIMIT_IN_MB', '4096'] : []),
    ...(deterministic ? ['TF_DETERMINISTIC_OPS', '1'] : []),
    ...(allocator === 'pool' ? [] : ['TF_GPU_ALLOCATOR', 'cuda_malloc_async']),
  ];
}
