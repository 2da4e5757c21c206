import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, readlink, rename, rm, symlink } from 'node:fs/promises';
import path from 'node:path';
import { fetchWheel, unpackWheel } from '../wheel.ts';
import { ncclLibrary } from './nccl.ts';
import { type CudaWheel, cudaLibraryBytes } from './wheels.ts';

/** Where the libraries of CUDA are in the cache. */
export interface CudaPaths {
  /** Appears once it is complete. */
  folder: string;
  partial: string;
  download: string;
  /** Link to `folder` where TensorFlow looks for it. */
  link: string;
}

/**
 * TensorFlow looks for libraries in `../nvidia/PACKAGE/lib`, but not for all packages that it needs. So all libraries are in the folder of
 * a package for which it does. There they also find each other.
 */
const together = path.join('cuda_runtime', 'lib');

/** Libraries that our addon loads itself. The addon searches the folder of TensorFlow's library, so staging links them into that folder. */
export const linkedBesideLibrary: readonly string[] = ['libnvrtc.so.12', 'libnvrtc-builtins.so.12.9', ncclLibrary];

/** `root` is the folder of the cache. Each choice of wheels has a folder of its own. */
export function cudaPaths(root: string, wheels: readonly CudaWheel[]): CudaPaths {
  const key = createHash('sha256').update(JSON.stringify(wheels)).digest('hex').slice(0, 16);
  const folder = path.join(root, `cuda-${key}`);
  return { folder, partial: `${folder}.partial`, download: `${folder}.download`, link: path.join(root, 'nvidia') };
}

/** Where programs find the libraries, in a cache or a bundle. */
export function cudaLibraryFolder(root: string): string {
  return path.join(root, 'nvidia', together);
}

/** Whether everything is there for the TensorFlow in the folder `library`. */
export async function isCudaInstalled(root: string, library: string, wheels: readonly CudaWheel[]): Promise<boolean> {
  const { folder, link } = cudaPaths(root, wheels);
  const isBeside = linkedBesideLibrary.every((name) => existsSync(path.join(library, name)));
  return isBeside && existsSync(folder) && (await readlink(link).catch(() => undefined)) === path.basename(folder);
}

/** The wheels that are still to be unpacked. An interrupted run may have unpacked some. */
export function missingWheels(root: string, wheels: readonly CudaWheel[]): CudaWheel[] {
  const { folder, partial } = cudaPaths(root, wheels);
  if (existsSync(folder)) return [];
  const isThere = (name: string) => existsSync(path.join(partial, together, name));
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

/** Downloads, checks and unpacks one wheel after another. What an interrupted run has unpacked stays. */
export async function installCuda(
  root: string,
  library: string,
  wheels: readonly CudaWheel[],
  say: (line: string) => void,
): Promise<void> {
  const { folder, partial, download, link } = cudaPaths(root, wheels);
  const target = path.join(partial, together);
  for (const wheel of missingWheels(root, wheels)) {
    const fetched = path.join(download, wheel.package);
    const file = await fetchWheel(wheel, fetched, say);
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
  if (!existsSync(folder)) await rename(partial, folder);
  await rm(download, { recursive: true, force: true });
  await rm(`${link}.new`, { force: true });
  await symlink(path.basename(folder), `${link}.new`);
  await rm(link, { recursive: true, force: true }); // it is a folder if `link-cuda` has made it
  await rename(`${link}.new`, link);
  for (const name of linkedBesideLibrary) {
    const beside = path.join(library, name);
    await rm(beside, { force: true });
    await symlink(path.relative(library, path.join(cudaLibraryFolder(root), name)), beside);
  }
}
