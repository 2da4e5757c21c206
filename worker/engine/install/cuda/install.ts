import { createHash } from 'node:crypto';
import { existsSync, readdirSync } from 'node:fs';
import { mkdir, readlink, rename, rm, symlink } from 'node:fs/promises';
import path from 'node:path';
import { fetchWheel, unpackWheel } from '../wheel.ts';
import { ncclLibrary } from './nccl.ts';
import { type CudaWheel, cudaLibraryBytes } from './wheels.ts';

/** Paths of the CUDA libraries in the cache. */
export interface CudaPaths {
  /** Created atomically when the installation is complete. */
  directory: string;
  partial: string;
  download: string;
  /** Symlink to the installation, on TensorFlow's search path. */
  link: string;
}

/**
 * TensorFlow searches `../nvidia/PACKAGE/lib` for some CUDA packages but not for others. All libraries are therefore
 * installed in one searched directory, which also lets them resolve each other.
 */
const sharedSubdirectory = path.join('cuda_runtime', 'lib');

/**
 * Libraries that the addon loads itself. They are symlinked into TensorFlow's directory, which is the addon's rpath.
 */
export const linkedBesideLibrary: readonly string[] = ['libnvrtc.so.12', 'libnvrtc-builtins.so.12.9', ncclLibrary];

/** `root` is the cache directory. Each set of wheels gets its own subdirectory. */
export function cudaPaths(root: string, wheels: readonly CudaWheel[]): CudaPaths {
  const key = createHash('sha256').update(JSON.stringify(wheels)).digest('hex').slice(0, 16);
  const directory = path.join(root, `cuda-${key}`);
  return {
    directory,
    partial: `${directory}.partial`,
    download: `${directory}.download`,
    link: path.join(root, 'nvidia'),
  };
}

/** The CUDA library directory within a cache or bundle. */
export function cudaLibraryDirectory(root: string): string {
  return path.join(root, 'nvidia', sharedSubdirectory);
}

/** Whether CUDA is fully installed for the TensorFlow in the `library` directory. */
export async function isCudaInstalled(root: string, library: string, wheels: readonly CudaWheel[]): Promise<boolean> {
  const { directory, link } = cudaPaths(root, wheels);
  const isBeside = linkedBesideLibrary.every((name) => existsSync(path.join(library, name)));
  return (
    isBeside && existsSync(directory) && (await readlink(link).catch(() => undefined)) === path.basename(directory)
  );
}

/** The wheels that are still to be unpacked. An interrupted run may have unpacked some. */
export function missingWheels(root: string, wheels: readonly CudaWheel[]): CudaWheel[] {
  const { directory, partial } = cudaPaths(root, wheels);
  if (existsSync(directory)) return [];
  const isThere = (name: string) => existsSync(path.join(partial, sharedSubdirectory, name));
  return wheels.filter(({ libraries }) => !libraries.every(isThere));
}

/** Disk space for the missing wheels: for their libraries, and for the largest wheel while it is unpacked. */
export function cudaDiskBytes(missing: readonly CudaWheel[], all: readonly CudaWheel[]): number {
  const libraries = (cudaLibraryBytes * sizeOf(missing)) / sizeOf(all);
  return Math.ceil(libraries + Math.max(0, ...missing.map(({ bytes }) => bytes)));
}

export function sizeOf(wheels: readonly CudaWheel[]): number {
  return wheels.reduce((sum, { bytes }) => sum + bytes, 0);
}

/** Downloads, verifies and unpacks the wheels sequentially. Resumes an interrupted installation. */
export async function installCuda(
  root: string,
  library: string,
  wheels: readonly CudaWheel[],
  log: (line: string) => void,
): Promise<void> {
  const { directory, partial, download, link } = cudaPaths(root, wheels);
  const target = path.join(partial, sharedSubdirectory);
  for (const wheel of missingWheels(root, wheels)) {
    const fetched = path.join(download, wheel.package);
    const file = await fetchWheel(wheel, fetched, log);
    const unpacked = path.join(download, 'unpacked');
    const members = wheel.libraries.map((name) => `${wheel.folder}/${name}`);
    await unpackWheel(file, unpacked, members);
    await mkdir(target, { recursive: true });
    for (const [i, name] of wheel.libraries.entries()) {
      await rename(path.join(unpacked, members[i] as string), path.join(target, name));
    }
    await rm(unpacked, { recursive: true });
    await rm(fetched, { recursive: true });
  }
  if (!existsSync(directory)) await rename(partial, directory);
  await rm(download, { recursive: true, force: true });
  await rm(`${link}.new`, { force: true });
  await symlink(path.basename(directory), `${link}.new`);
  await rm(link, { recursive: true, force: true }); // `link-cuda` creates a directory here
  await rename(`${link}.new`, link);
  for (const name of linkedBesideLibrary) {
    const beside = path.join(library, name);
    await rm(beside, { force: true });
    await symlink(path.relative(library, path.join(cudaLibraryDirectory(root), name)), beside);
  }
}

const cudaFile = /^lib(cudart|cublas|cublasLt|cudnn|cufft|cusolver|cusparse|nvJitLink|nvrtc|nccl)\.so\.\d+$/;

/**
 * Lists CUDA libraries of any version in the dynamic linker's search order: `libraryPath` (LD_LIBRARY_PATH), the cache
 * at `root`, then the system libraries in `linker` (the output of `ldconfig -p`).
 */
export function findCudaFiles(root: string, libraryPath: string | undefined, linker: string): string[] {
  const directories = (libraryPath ?? '').split(':').filter((directory) => directory !== '');
  const installed = [...directories, cudaLibraryDirectory(root)].flatMap((directory) => {
    try {
      return readdirSync(directory).map((name) => path.join(directory, name));
    } catch {
      return [];
    }
  });
  const system = [...linker.matchAll(/=> (\S+)$/gm)].map(([, file]) => file as string);
  return [...installed, ...system].filter((file) => cudaFile.test(path.basename(file)));
}
