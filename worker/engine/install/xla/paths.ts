import { createHash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { cacheRoot } from '../cache.ts';
import { nvidiaDirectory } from '../cuda/libraries.ts';
import { directoryOf, type WheelSet } from '../wheel-set.ts';
import { headerWheels, pluginFiles, pluginWheels } from './wheels.ts';

type Environment = Readonly<Record<string, string | undefined>>;

export const xlaSourceDirectory = path.resolve(import.meta.dirname, '../../xla/addon');

/** Where the npm package and the images have the addon that the release has built. A clone has no such directory. */
export const prebuiltDirectory = path.resolve(import.meta.dirname, '../../xla/prebuilt');

export const xlaCompilerFlags: readonly string[] = [
  '-std=c++20',
  '-O1',
  '-fPIC',
  '-shared',
  '-pthread',
  '-fvisibility=hidden',
  '-Wall',
  // Node unloads an addon with its worker thread, but plugins and compiler threads outlive that thread.
  '-Wl,-z,nodelete',
  '-DNAPI_VERSION=8',
  '-DNODE_ADDON_API_CPP_EXCEPTIONS',
  // Without this flag, throwing in a terminating worker thread would abort the process.
  '-DNODE_API_SWALLOW_UNTHROWABLE_EXCEPTIONS',
];

export interface XlaPaths {
  root: string;
  /** The prebuilt addon, or else the file that this checkout's sources are compiled to. It serves both devices. */
  addon: string;
  plugin: string;
  /** Whether HAYATE_XLA_PLUGIN names the plugin. */
  isExternal: boolean;
  /** The wheels with the plugin, unless it is external. */
  wheels: WheelSet | undefined;
}

export function xlaPaths(env: Environment, device: 'cpu' | 'gpu'): XlaPaths {
  const root = cacheRoot(env);
  const name = addonFileName();
  const addon = path.join(existsSync(path.join(prebuiltDirectory, name)) ? prebuiltDirectory : root, name);
  const external = env['HAYATE_XLA_PLUGIN'];
  if (external) return { root, addon, plugin: path.resolve(external), isExternal: true, wheels: undefined };
  const wheels = pluginWheels[device];
  return { root, addon, plugin: path.join(directoryOf(root, wheels), pluginFiles[device]), isExternal: false, wheels };
}

/** Paths of the addon's source files, relative to `directory`. */
export function filesOfAddon(directory: string): string[] {
  const entries = readdirSync(directory, { recursive: true, withFileTypes: true });
  const files = entries.filter((entry) => entry.isFile());
  return files.map((file) => path.relative(directory, path.join(file.parentPath, file.name))).sort();
}

/** The name has a hash of the sources, so an addon that was built from other sources is never loaded. */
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
  nvrtc: string;
  nvrtcBuiltins: string[];
  /** The files besides the plugin that determine an executable's kernels. They may not exist. */
  codeGenerators: string[];
}

/** Locates NVIDIA's wheels in the site-packages directory that contains `plugin`. */
export function cudaFiles(plugin: string, env: Environment): CudaFiles {
  const nvidia = nvidiaDirectory(plugin);
  const libraries = path.join(nvidia, 'cu13/lib');
  const orSoname = (file: string) => (existsSync(file) ? file : path.basename(file));
  return {
    nccl: env['HAYATE_NCCL_LIBRARY'] || orSoname(path.join(nvidia, 'nccl/lib/libnccl.so.2')),
    nvrtc: orSoname(path.join(libraries, 'libnvrtc.so.13')),
    nvrtcBuiltins: (existsSync(libraries) ? readdirSync(libraries) : [])
      .filter((name) => name.startsWith('libnvrtc-builtins.so.'))
      .map((name) => path.join(libraries, name)),
    codeGenerators: ['cudnn/lib/libcudnn_graph.so.9', 'cu13/lib/libcublasLt.so.13', 'cu13/bin/ptxas'].map((file) =>
      path.join(nvidia, file),
    ),
  };
}
