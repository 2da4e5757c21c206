import { createHash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { cacheRoot } from '../cache.ts';
import { directoryOf, type WheelSet } from '../wheel.ts';
import { headerWheels, pluginFiles, pluginWheels } from './wheels.ts';

export const xlaSourceDirectory = path.resolve(import.meta.dirname, '../../engine/xla/addon');

/** The directory of the prebuilt addon. It exists in the npm package and the images, but not in a git clone. */
export const prebuiltDirectory = path.resolve(import.meta.dirname, '../../engine/xla/prebuilt');

export const xlaCompilerFlags: readonly string[] = [
  '-std=c++20',
  '-O1',
  '-fPIC',
  '-shared',
  '-pthread',
  '-fvisibility=hidden',
  '-Wall',
  // Keep the addon loaded after its worker thread ends, because XLA's plugins and compiler threads outlive the thread.
  '-Wl,-z,nodelete',
  '-DNAPI_VERSION=8',
  '-DNODE_ADDON_API_CPP_EXCEPTIONS',
  // Without this flag, throwing in a terminating worker thread would abort the process.
  '-DNODE_API_SWALLOW_UNTHROWABLE_EXCEPTIONS',
];

export interface XlaPaths {
  root: string;
  /** The path of the Node addon, which serves both CPU and GPU. The addon is either prebuilt or compiled locally. */
  addon: string;
  plugin: string;
  /** Whether HAYATE_XLA_PLUGIN names the plugin. */
  isExternal: boolean;
  /** The Python wheels that contain the plugin. Undefined if `isExternal` is set. */
  wheels: WheelSet | undefined;
}

export function xlaPaths(env: NodeJS.ProcessEnv, device: 'cpu' | 'gpu'): XlaPaths {
  const root = cacheRoot(env);
  const name = addonFileName();
  const addon = path.join(existsSync(path.join(prebuiltDirectory, name)) ? prebuiltDirectory : root, name);
  const external = env['HAYATE_XLA_PLUGIN'];
  if (external) return { root, addon, plugin: path.resolve(external), isExternal: true, wheels: undefined };
  const wheels = pluginWheels[device];
  return { root, addon, plugin: path.join(directoryOf(root, wheels), pluginFiles[device]), isExternal: false, wheels };
}

/** Whether XLA is installed for `device`. Does not check that the file in HAYATE_XLA_PLUGIN exists. */
export function isInstalled(env: NodeJS.ProcessEnv, device: 'cpu' | 'gpu'): boolean {
  const { plugin, addon, isExternal } = xlaPaths(env, device);
  // If HAYATE_XLA_PLUGIN is set, count XLA as installed only for the GPU. That variable usually names a CUDA plugin.
  return (isExternal ? device === 'gpu' : existsSync(plugin)) && existsSync(addon);
}

export function filesOfAddon(directory: string): string[] {
  const entries = readdirSync(directory, { recursive: true, withFileTypes: true });
  const files = entries.filter((entry) => entry.isFile());
  return files.map((file) => path.relative(directory, path.join(file.parentPath, file.name))).sort();
}

/** The addon's file name. The name contains a hash of the C++ sources, so that an outdated addon is never loaded. */
export function addonFileName(): string {
  const hash = createHash('sha256').update(JSON.stringify([directoryOf('', headerWheels), xlaCompilerFlags]));
  for (const name of filesOfAddon(xlaSourceDirectory)) {
    hash.update(name).update(readFileSync(path.join(xlaSourceDirectory, name)));
  }
  return `xla-addon-${hash.digest('hex').slice(0, 16)}.node`;
}

export interface CudaFiles {
  /** A path, or a soname for the dynamic linker to resolve. */
  nccl: string;
  nvrtcBuiltins: string[];
  /** The CUDA libraries and tools that affect XLA's generated code. Some of these files may not exist. */
  codeGenerators: string[];
}

export function cudaFiles(plugin: string, env: NodeJS.ProcessEnv): CudaFiles {
  const nvidia = nvidiaDirectory(plugin);
  const libraries = path.join(nvidia, 'cu13/lib');
  const orSoname = (file: string) => (existsSync(file) ? file : path.basename(file));
  return {
    nccl: env['HAYATE_NCCL_LIBRARY'] || orSoname(path.join(nvidia, 'nccl/lib/libnccl.so.2')),
    nvrtcBuiltins: (existsSync(libraries) ? readdirSync(libraries) : [])
      .filter((name) => name.startsWith('libnvrtc-builtins.so.'))
      .map((name) => path.join(libraries, name)),
    codeGenerators: ['cudnn/lib/libcudnn_graph.so.9', 'cu13/lib/libcublasLt.so.13', 'cu13/bin/ptxas'].map((file) =>
      path.join(nvidia, file),
    ),
  };
}

const cudaFile = /^lib(cudart|cublas|cublasLt|cudnn|nvrtc)\.so\.\d+$/;

/** NVIDIA's wheels are in the same site-packages directory as the CUDA plugin. */
function nvidiaDirectory(plugin: string): string {
  return path.resolve(plugin, '../../../nvidia');
}

/**
 * Lists CUDA libraries of any version, in the dynamic linker's search order. The order is the RPATH of `plugin`, then
 * `libraryPath` (LD_LIBRARY_PATH), then `linker` (the output of `ldconfig -p`).
 */
export function findCudaFiles(plugin: string, libraryPath: string | undefined, linker: string): string[] {
  const rpath = ['cu13/lib', 'cudnn/lib'].map((name) => path.join(nvidiaDirectory(plugin), name));
  const installed = [...rpath, ...(libraryPath ?? '').split(':')].flatMap((directory) => {
    try {
      return readdirSync(directory).map((name) => path.join(directory, name));
    } catch {
      return [];
    }
  });
  const system = [...linker.matchAll(/=> (\S+)$/gm)].map(([, file]) => file as string);
  return [...installed, ...system].filter((file) => cudaFile.test(path.basename(file)));
}
