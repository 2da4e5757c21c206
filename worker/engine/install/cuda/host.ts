import { existsSync, lstatSync, mkdirSync, readdirSync, realpathSync, rmSync, statSync, symlinkSync } from 'node:fs';
import path from 'node:path';
import { InstallError } from '../install-error.ts';
import { requiredCudaLibraries } from './gpu-support.ts';
import { cudaLibraryDirectory } from './install.ts';

/**
 * Symlinks all libraries found under the given directories into the cache at `root`, keeping existing links. If a
 * required library exists only in another major version, it is linked under the soname TensorFlow expects, which
 * usually works.
 * @returns the required libraries that were linked, with their targets, and those that are missing
 */
export function linkHostCuda(directories: readonly string[], root: string) {
  if (lstatSync(path.join(root, 'nvidia'), { throwIfNoEntry: false })?.isSymbolicLink() === true) {
    throw new InstallError([
      `CUDA's libraries are installed in ${root} already; remove ${root}/nvidia to use the host's.`,
    ]);
  }
  const target = cudaLibraryDirectory(root);
  mkdirSync(target, { recursive: true });
  const found = new Map<string, string>();
  for (const file of directories.flatMap((directory) => librariesBelow(directory, maxDepth))) {
    const name = path.basename(file);
    if (!found.has(name)) found.set(name, file);
  }
  for (const [name, file] of found) ensureSymlink(file, path.join(target, name));
  const linked: [string, string][] = [];
  const missing: string[] = [];
  for (const soname of requiredCudaLibraries) {
    const own = path.join(target, soname);
    const stem = soname.slice(0, soname.lastIndexOf('.') + 1);
    const others = [...found].filter(([name]) => name.startsWith(stem) && /^\d+$/.test(name.slice(stem.length)));
    const newest = others.sort(([a], [b]) => a.localeCompare(b, 'en', { numeric: true })).at(-1);
    if (newest !== undefined) ensureSymlink(newest[1], own);
    if (existsSync(own)) linked.push([soname, realpathSync(own)]);
    else missing.push(soname);
  }
  return { linked, missing };
}

const library = /^lib[\w-]+\.so(\.\d+)*$/;

/** Bounds the search, because symlinks may form cycles. */
const maxDepth = 8;

/** Follows symlinks and treats unreadable directories as empty. */
function librariesBelow(directory: string, depth: number): string[] {
  if (depth === 0) return [];
  try {
    return readdirSync(directory).flatMap((name) => {
      const file = path.join(directory, name);
      const found = statSync(file, { throwIfNoEntry: false });
      if (found?.isDirectory() === true) return librariesBelow(file, depth - 1);
      return found?.isFile() === true && library.test(name) ? [file] : [];
    });
  } catch {
    return [];
  }
}

function ensureSymlink(file: string, link: string): void {
  if (existsSync(link)) return;
  rmSync(link, { force: true }); // remove a dangling symlink
  symlinkSync(realpathSync(file), link);
}
