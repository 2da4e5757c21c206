import { availableParallelism, cpus } from 'node:os';
import { EngineError } from '../../engine.ts';
import { gpuMemoryLimitMib } from '../../install/cuda/gpu-support.ts';
import { type LoadedPlugin, loadPlugin } from '../../install/xla/load.ts';
import { intraOpThreads } from '../../threads.ts';
import { AddonClient } from './addon-client.ts';
import { attempt } from './errors.ts';
import { cpuFeatures, fingerprintOf } from './fingerprint.ts';
import { inspectGpu, warmUpGpu } from './gpu.ts';

type Environment = Readonly<Record<string, string | undefined>>;

/**
 * Opens the CPU or the single visible GPU. The clients of a process share the device's allocator and compute stream,
 * and the XLA_FLAGS of the first one.
 * @throws EngineError `engineMissing` if the plugin or the driver is missing or incompatible
 */
export function openPjrtClient(device: 'cpu' | 'gpu', env: Environment): AddonClient {
  const plugin = loadPlugin(device, env);
  if (device === 'cpu') return attempt('opening the XLA plugin', () => openCpu(plugin, env));
  try {
    return openGpu(plugin, env);
  } catch (cause) {
    if (cause instanceof EngineError && cause.code === 'outOfMemory') throw cause;
    const problem = `the GPU cannot be used: ${(cause as Error).message}`;
    throw new EngineError('engineMissing', `${problem} (see npx hayate doctor)`, { cause });
  }
}

function openCpu(plugin: LoadedPlugin, env: Environment): AddonClient {
  const { addon, file, flags } = plugin;
  // By default, each rank would start a thread for every core of the node, whatever the container's CPU limit.
  addon.setEnvironment('PJRT_NPROC', String(intraOpThreads(env, availableParallelism())));
  const deviceName = cpus()[0]?.model ?? 'CPU';
  const fingerprint = fingerprintOf([file], [deviceName, cpuFeatures(), flags]);
  return new AddonClient(plugin, addon.open(file, 0), {
    platform: 'cpu',
    deviceName,
    computeCapability: 0,
    fingerprint,
  });
}

function openGpu(plugin: LoadedPlugin, env: Environment): AddonClient {
  const { addon, file, flags, cuda } = plugin;
  const { name: deviceName, computeCapability, memoryFraction } = inspectGpu(addon, gpuMemoryLimitMib(env));
  // Otherwise the plugin could load the NCCL beside it as a second copy.
  if (env['HAYATE_NCCL_LIBRARY']) addon.loadLibrary(cuda.nccl);
  const fingerprint = fingerprintOf([file, ...cuda.codeGenerators], [deviceName, addon.driverVersion(), flags]);
  const client = new AddonClient(plugin, addon.open(file, memoryFraction), {
    platform: 'cuda',
    deviceName,
    computeCapability,
    fingerprint,
  });
  try {
    warmUpGpu(client);
    client.resetPeak();
    return client;
  } catch (error) {
    client.dispose();
    throw error;
  }
}
