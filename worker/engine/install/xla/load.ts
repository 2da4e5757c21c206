import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import path from 'node:path';
import { EngineError } from '../../../errors/engine-error.ts';
import { directoryOf } from '../wheel.ts';
import type { XlaAddon } from './addon-api.ts';
import { type CudaFiles, cudaFiles, prebuiltDirectory, xlaPaths } from './paths.ts';

export interface LoadedPlugin {
  addon: XlaAddon;
  file: string;
  /** The PJRT API version, for example '0.81'. */
  version: string;
  flags: string;
  cuda: CudaFiles;
}

const gpuFlags = [
  // Captures convolutions in CUDA graphs too, which saves 13 % of a ResNet-50 step in bfloat16 on an H200.
  '--xla_gpu_enable_command_buffer=+CONVOLUTION',
  // Keeps the pool a plain best-fit allocator. Partitioning fragments it, and only helps XLA's own collectives.
  '--xla_gpu_enable_allocator_spatial_partitioning=false',
];

/** Prepends the defaults to XLA_FLAGS, so that the user's flags override them. */
export function xlaFlags(device: 'cpu' | 'gpu', userFlags = ''): string {
  // Remove GPU defaults that the environment may have inherited from a GPU process, since they abort the CPU plugin.
  const flags = userFlags
    .split(' ')
    .filter((flag) => !gpuFlags.includes(flag))
    .join(' ')
    .trim();
  const isFileName = flags !== '' && !flags.startsWith('-');
  return device === 'cpu' || isFileName ? flags : `${gpuFlags.join(' ')} ${flags}`.trim();
}

/** Advice for a plugin that fails to load. Reinstalling is not enough, since the installer keeps damaged files. */
export function reinstallAdvice(device: 'cpu' | 'gpu', env: NodeJS.ProcessEnv): string {
  const { root, wheels } = xlaPaths(env, device);
  const run = `run npx hayate install ${device}`;
  if (wheels === undefined) return `correct HAYATE_XLA_PLUGIN, or unset it and ${run}`;
  const directory = directoryOf(root, wheels);
  return existsSync(directory) ? `remove ${directory} and ${run}` : run;
}

/** Loads the addon and the plugin, which needs no driver. Throws EngineError `engineMissing`. */
export function loadPlugin(device: 'cpu' | 'gpu', env: NodeJS.ProcessEnv): LoadedPlugin {
  const { addon: addonFile, plugin: file, isExternal } = xlaPaths(env, device);
  const command = `npx hayate install ${device}`;
  const advice = reinstallAdvice(device, env);
  if (!existsSync(file)) {
    const problem = isExternal ? `${file} does not exist` : `for the ${device.toUpperCase()} is not installed`;
    throw new EngineError('engineMissing', `the XLA plugin ${problem}; ${advice}`);
  }
  const addon = loadXlaAddon(addonFile, command);
  const flags = xlaFlags(device, env['XLA_FLAGS']);
  addon.setEnvironment('XLA_FLAGS', flags);
  // XLA logs slow autotuning as errors. Real errors are also returned to the caller.
  addon.setEnvironment('TF_CPP_MIN_LOG_LEVEL', env['TF_CPP_MIN_LOG_LEVEL'] ?? '3');
  try {
    const cuda = cudaFiles(file, env);
    // Preload NVRTC's builtins. NVRTC has no RPATH to find them, and cuDNN's fused attention fails without them.
    if (device === 'gpu') for (const library of cuda.nvrtcBuiltins) addon.loadLibrary(library);
    return { addon, file, flags, cuda, version: `0.${addon.loadPlugin(file, device === 'gpu')}` };
  } catch (cause) {
    const problem = `the XLA plugin ${file} is incompatible: ${(cause as Error).message}`;
    throw new EngineError('engineMissing', `${problem}; ${advice}`, { cause });
  }
}

/** Makes a crash in native code write its stack trace to the termination log. Without the addon, it does nothing. */
export function reportCrashes(terminationLog: string, rank: number, env: NodeJS.ProcessEnv): void {
  try {
    loadXlaAddon(xlaPaths(env, 'cpu').addon, '').reportCrashes(terminationLog, rank);
  } catch (error) {
    // A missing addon is no error here: the XLA engine reports it, and the other engines do not need the addon.
    if (!(error instanceof EngineError)) throw error;
  }
}

const loaded = new Map<string, XlaAddon>();

function loadXlaAddon(file: string, installCommand: string): XlaAddon {
  const known = loaded.get(file);
  if (known !== undefined) return known;
  if (!existsSync(file))
    throw new EngineError('engineMissing', `the XLA engine is not installed; run ${installCommand}`);
  try {
    const addon = createRequire(import.meta.url)(file) as XlaAddon;
    // process.exit() skips the cleanup hooks of the main thread.
    process.once('exit', () => addon.prepareExit());
    loaded.set(file, addon);
    return addon;
  } catch (cause) {
    const problem = `the XLA addon cannot be loaded (${(cause as Error).message})`;
    const isPrebuilt = path.dirname(file) === prebuiltDirectory;
    const advice = isPrebuilt ? 'see npx hayate doctor' : `remove ${file} and run ${installCommand}`;
    throw new EngineError('engineMissing', `${problem}; ${advice}`, { cause });
  }
}
