import { type Addon, type Context, isAddonError } from '../../install/addon-api.ts';
import { type GpuSettings, gpuEnvironment } from '../gpu-settings.ts';
import { sessionConfig } from '../session-config.ts';
import { lacksMapping, unusableGpu } from './problems.ts';

/** No limit: more than any GPU has. */
const everythingMib = 2 ** 24;

const gpuName = '/job:localhost/replica:0/task:0/device:GPU:0';

/**
 * Opens TensorFlow on the one visible GPU. If our own allocator cannot work there, the driver's is used, and `say` hears of it. Throws
 * EngineError `engineMissing` if the GPU cannot be used with these settings.
 */
export function openOnGpu(
  addon: Pick<Addon, 'setEnvironment' | 'createContext'>,
  gpu: GpuSettings,
  threads: number,
  say: (line: string) => void,
): Context {
  addon.setEnvironment(gpuEnvironment(gpu));
  const open = (allocator: GpuSettings['allocator']): Context =>
    addon.createContext(
      sessionConfig({ opThreads: threads, gpu: { ...gpu, allocator } }),
      gpuName,
      threads,
      gpu.precision === 'tf32',
      gpu.deterministic,
      allocator === 'own' ? (gpu.memoryLimitMib ?? everythingMib) : undefined,
    );
  const openOrExplain = (allocator: GpuSettings['allocator'], mayFallBack: boolean): Context => {
    try {
      return open(allocator);
    } catch (error) {
      if (!isAddonError(error)) throw error;
      if (!(mayFallBack && lacksMapping(error))) throw unusableGpu(error);
      say(`${error.message}; memory comes from the driver's allocator instead, which costs 1 to 2 % of a step's time`);
      return openOrExplain('driver', false);
    }
  };
  return openOrExplain(gpu.allocator, gpu.mayFallBack);
}
