import path from 'node:path';
import type { CachePaths } from '../../worker/engine/install/cache.ts';
import { cudaLibraryDirectory, linkedBesideLibrary } from '../../worker/engine/install/cuda/install.ts';
import { ncclLibrary } from '../../worker/engine/install/cuda/nccl.ts';
import { cudaWheels } from '../../worker/engine/install/cuda/wheels.ts';
import type { BundleRequest } from './arguments.ts';

/** A large file that is compressed separately. */
export interface Binary {
  source: string;
  /** Path in the bundle. */
  target: string;
  /** Whether to strip debug symbols. */
  isStripped: boolean;
  /** Device code for other GPU architectures is zeroed. Undefined keeps all. */
  architectures: readonly number[] | undefined;
}

/** Target paths are relative to the bundle root. */
export interface BundlePlan {
  binaries: readonly Binary[];
  /** `[source, target]` pairs. */
  files: readonly (readonly [string, string])[];
  /** `[symlink, destination]` pairs. */
  links: readonly (readonly [string, string])[];
}

export const appFolder = 'app';
export const cacheFolder = path.join('cache', 'hayate', 'native');
export const cudaFolder = cudaLibraryDirectory(cacheFolder);

/** The engine never loads CUPTI or cuRAND. */
const excluded = new Set(['libcupti.so.12', 'libcurand.so.10']);
/**
 * Bundled even with `--cuda host`: the CUDA runtime's ABI differs between major versions, and the host's NCCL may be
 * too old for several ranks per GPU.
 */
const alwaysIncluded = ['libcudart.so.12', ncclLibrary];

export interface PlanInput {
  request: BundleRequest;
  /** Repository root. */
  root: string;
  /** Path of the Node binary. */
  node: string;
  paths: CachePaths;
  /** Relative to the repository root. */
  appFiles: readonly string[];
  /** `[name, directory]` for each npm workspace. */
  packages: readonly (readonly [string, string])[];
  /** The addon and the benchmark baselines, relative to the cache root. */
  cacheFiles: readonly string[];
}

export function planBundle({ request, root, node, paths, appFiles, packages, cacheFiles }: PlanInput): BundlePlan {
  const { device, architectures: wanted } = request;
  const architectures = wanted.length > 0 ? wanted : undefined;
  const libraryFolder = path.join(cacheFolder, path.basename(paths.library));
  const libraries = ['libtensorflow_cc.so.2', 'libtensorflow_framework.so.2'].map((name) => ({
    source: path.join(paths.library, name),
    target: path.join(libraryFolder, name),
    isStripped: true,
    architectures: device === 'gpu' ? architectures : undefined,
  }));
  const cuda = cudaLibraries(request).map((name) => ({
    source: path.join(cudaLibraryDirectory(paths.root), name),
    target: path.join(cudaFolder, name),
    isStripped: false,
    architectures,
  }));
  return {
    binaries: [{ source: node, target: 'bin/node', isStripped: true, architectures: undefined }, ...libraries, ...cuda],
    files: [
      ...appFiles.map((file) => [path.join(root, file), path.join(appFolder, file)] as const),
      ...cacheFiles.map((file) => [path.join(paths.root, file), path.join(cacheFolder, file)] as const),
    ],
    links: [
      ...packages
        .filter(([, folder]) => appFiles.some((file) => file.startsWith(`${folder}/`)))
        .map(([name, folder]) => linkOf(path.join(appFolder, 'node_modules', name), path.join(appFolder, folder))),
      ...linkedBesideLibrary
        .filter((name) => cuda.some(({ target }) => path.basename(target) === name))
        .map((name) => linkOf(path.join(libraryFolder, name), path.join(cudaFolder, name))),
    ],
  };
}

function cudaLibraries({ device, cuda }: BundleRequest): readonly string[] {
  if (device === 'cpu') return [];
  if (cuda === 'host') return alwaysIncluded;
  return cudaWheels.flatMap(({ libraries }) => libraries).filter((name) => !excluded.has(name));
}

function linkOf(link: string, target: string): [string, string] {
  return [link, path.relative(path.dirname(link), target)];
}
