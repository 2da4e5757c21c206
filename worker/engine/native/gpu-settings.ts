import { EngineError, type EngineSettings } from '../engine.ts';
import { gpuMemoryLimitMib } from '../install/cuda/memory-limit.ts';
import type { ImageFormat } from './formats.ts';

/** GPU settings in addition to {@link EngineSettings}. */
export interface GpuSettings {
  precision: EngineSettings['precision'];
  /** Uses only bitwise reproducible kernels. */
  deterministic: boolean;
  /** Undefined means no limit. */
  memoryLimitMib: number | undefined;
  /**
   * The GPU memory allocator.
   *
   * - `own`: Hayate's caching allocator, for everything but the outputs of TensorFlow ops. It makes no driver calls
   *   after the first steps, and enforces the limit.
   * - `driver`: cudaMallocAsync. It reserves the least memory, but adds 1 to 2 % to the step time and ignores the
   *   limit.
   * - `pool`: TensorFlow's allocator. It is as fast as `own` and enforces the limit, but uses up to 20 % more memory.
   */
  allocator: 'pool' | 'driver' | 'own';
  /** Whether to fall back to `driver` if `own` is unsupported. False if the user set an allocator or a limit. */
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
 * - HAYATE_GPU_LAYOUT: NHWC or NCHW to force a layout, or plain to keep graphs as captured
 *
 * @throws EngineError `engineMissing` listing all invalid values.
 */
export function gpuSettings(precision: EngineSettings['precision'], env: Env): GpuSettings {
  validateEnvironment(env);
  const memoryLimitMib = gpuMemoryLimitMib(env);
  return {
    precision,
    deterministic: env['HAYATE_GPU_DETERMINISTIC'] === '1',
    memoryLimitMib,
    // With a limit, `pool` replaces `driver`, which ignores limits: one step used 5.2 GB under a 4 GB limit.
    allocator: allocatorOf(env['HAYATE_GPU_ALLOCATOR'], memoryLimitMib !== undefined),
    mayFallBack: (env['HAYATE_GPU_ALLOCATOR'] ?? '') === '' && memoryLimitMib === undefined,
    imageFormats: layouts[env['HAYATE_GPU_LAYOUT'] ?? ''] as readonly ImageFormat[],
  };
}

const allocators = ['own', 'driver', 'pool'] as const;

function allocatorOf(name: string | undefined, isLimited: boolean): GpuSettings['allocator'] {
  const requested = allocators.find((known) => known === name) ?? 'own';
  return isLimited && requested === 'driver' ? 'pool' : requested;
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

function validateEnvironment(env: Env): void {
  const limit = env['HAYATE_GPU_MEMORY_LIMIT_MIB'] ?? '';
  const problems = Object.entries(choices).flatMap(([name, values]) => {
    const value = env[name] ?? '';
    return value === '' || values.includes(value) ? [] : [`${name}: "${value}" is not one of ${values.join(', ')}`];
  });
  if (limit !== '' && gpuMemoryLimitMib(env) === undefined) {
    problems.push(`HAYATE_GPU_MEMORY_LIMIT_MIB: "${limit}" is not a positive number of MiB`);
  }
  if (problems.length > 0) throw new EngineError('engineMissing', problems.join('; '));
}

/**
 * Environment variables for TensorFlow and CUDA as flattened (name, value) pairs. Set them before the first kernel.
 *
 * - CUDA_DEVICE_MAX_CONNECTIONS: streams that share a connection serialize, so each needs its own. MPS clients share
 *   one pool of connections, though, and at 32 per process the fourth process got none.
 * - TF_CUDNN_WORKSPACE_LIMIT_IN_MB: TF32 convolutions usually need little workspace, but with a 256 MiB limit AlexNet's
 *   first convolution took three seconds on an H200.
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
