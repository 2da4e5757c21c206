import { existsSync } from 'node:fs';
import { cpus } from 'node:os';
import { EngineError } from '../../engine.ts';
import { gpuMemoryLimitMib } from '../../install/cuda/memory-limit.ts';
import { cudaFiles, xlaPaths } from '../../install/xla/paths.ts';
import { loadXlaAddon, type XlaAddon } from './addon.ts';
import { AddonClient } from './addon-client.ts';
import { attempt } from './errors.ts';
import { cpuFeatures, fingerprintOf } from './fingerprint.ts';
import { gpuFlags, inspectGpu, warmUpGpu } from './gpu.ts';

type Environment = Readonly<Record<string, string | undefined>>;

interface LoadedPlugin {
  addon: XlaAddon;
  file: string;
  /** The PJRT API version, for example '0.81'. */
  version: string;
  flags: string;
}

/**
 * Opens the CPU or the single visible GPU. The clients of a process share the device's allocator and compute stream,
 * and the XLA_FLAGS of the first one.
 * @throws EngineError `engineMissing` if the plugin or the driver is missing or incompatible
 */
export function openPjrtClient(device: 'cpu' | 'gpu', env: Environment): AddonClient {
  const plugin = loadPlugin(device, env);
  if (device === 'cpu') return attempt('opening the XLA plugin', () => openCpu(plugin));
  try {
    return openGpu(plugin, env);
  } catch (cause) {
    if (cause instanceof EngineError && cause.code === 'outOfMemory') throw cause;
    const problem = `the GPU cannot be used: ${(cause as Error).message}`;
    throw new EngineError('engineMissing', `${problem} (see npx hayate native doctor)`, { cause });
  }
}

/** Loads the addon and the plugin, which needs no driver. Throws like {@link openPjrtClient}. */
export function loadPlugin(device: 'cpu' | 'gpu', env: Environment): LoadedPlugin {
  const { addon: addonFile, plugin: file, isExternal } = xlaPaths(env, device);
  const command = `npx hayate native ${device === 'gpu' ? 'gpu' : 'xla'}`;
  const advice = isExternal ? `correct HAYATE_XLA_PLUGIN, or unset it and run ${command}` : `run ${command}`;
  if (!existsSync(file)) {
    const problem = isExternal ? `${file} does not exist` : `for the ${device.toUpperCase()} is not installed`;
    throw new EngineError('engineMissing', `the XLA plugin ${problem}; ${advice}`);
  }
  const addon = loadXlaAddon(addonFile, command);
  const flags = device === 'gpu' ? gpuFlags(env['XLA_FLAGS']) : (env['XLA_FLAGS'] ?? '');
  addon.setEnvironment('XLA_FLAGS', flags);
  // XLA logs slow autotuning as errors. Real errors are also returned to the caller.
  addon.setEnvironment('TF_CPP_MIN_LOG_LEVEL', env['TF_CPP_MIN_LOG_LEVEL'] ?? '3');
  try {
    return { addon, file, flags, version: `0.${addon.loadPlugin(file, device === 'gpu')}` };
  } catch (cause) {
    const problem = `the XLA plugin ${file} is incompatible: ${(cause as Error).message}`;
    throw new EngineError('engineMissing', `${problem}; ${advice}`, { cause });
  }
}

function openCpu({ addon, file, flags }: LoadedPlugin): AddonClient {
  const deviceName = cpus()[0]?.model ?? 'CPU';
  const fingerprint = fingerprintOf([file], [deviceName, cpuFeatures(), flags]);
  return new AddonClient(addon.open(file, 0), { platform: 'cpu', deviceName, computeCapability: 0, fingerprint });
}

function openGpu({ addon, file, flags }: LoadedPlugin, env: Environment): AddonClient {
  const { name: deviceName, computeCapability, memoryFraction } = inspectGpu(addon, gpuMemoryLimitMib(env));
  const cuda = cudaFiles(file, env);
  // NVRTC has no RPATH to find its builtins with, and cuDNN's fused attention fails without them.
  for (const library of cuda.nvrtcBuiltins) addon.loadLibrary(library);
  const fingerprint = fingerprintOf([file, ...cuda.codeGenerators], [deviceName, addon.driverVersion(), flags]);
  const client = new AddonClient(addon.open(file, memoryFraction), {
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
