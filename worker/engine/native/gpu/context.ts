import { type Addon, type Context, isAddonError } from '../../install/addon-api.ts';
import { type GpuSettings, gpuEnvironment } from '../gpu-settings.ts';
import { sessionConfig } from '../session-config.ts';
import { isMappingUnsupported, unusableGpu } from './problems.ts';

/** Larger than any GPU's memory. */
const unlimitedMib = 2 ** 24;

const gpuName = '/job:localhost/replica:0/task:0/device:GPU:0';

/**
 * Creates a TensorFlow context on the single visible GPU. If the custom allocator is unsupported, logs a warning and
 * falls back to the driver's.
 * @throws EngineError `engineMissing` if the GPU cannot be used with these settings.
 */
export function openOnGpu(
  addon: Pick<Addon, 'setEnvironment' | 'createContext'>,
  gpu: GpuSettings,
  threads: number,
  log: (line: string) => void,
): Context {
  addon.setEnvironment(gpuEnvironment(gpu));
  const open = (allocator: GpuSettings['allocator']): Context =>
    addon.createContext(
      sessionConfig({ opThreads: threads, gpu: { ...gpu, allocator } }),
      gpuName,
      threads,
      gpu.precision === 'tf32',
      gpu.deterministic,
      allocator === 'own' ? (gpu.memoryLimitMib ?? unlimitedMib) : undefined,
    );
  const openOrExplain = (allocator: GpuSettings['allocator'], mayFallBack: boolean): Context => {
    try {
      return open(allocator);
    } catch (error) {
      if (!isAddonError(error)) throw error;
      if (!(mayFallBack && isMappingUnsupported(error))) throw unusableGpu(error);
      log(`${error.message}; falling back to the driver allocator, which adds 1 to 2 % to the step time`);
      return openOrExplain('driver', false);
    }
  };
  return openOrExplain(gpu.allocator, gpu.mayFallBack);
}
