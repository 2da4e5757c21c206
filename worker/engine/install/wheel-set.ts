import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { chmod, mkdir, rename, rm } from 'node:fs/promises';
import path from 'node:path';
import { fetchWheel, unpackWheel, type Wheel } from './wheel.ts';

/** A wheel of which only some files are installed. */
export interface PartialWheel extends Wheel {
  files: readonly string[];
  /** Total size of `files`. */
  unpackedBytes: number;
}

/** Wheels that are installed into one directory with the layout of site-packages, which their RPATHs expect. */
export interface WheelSet {
  name: string;
  wheels: readonly PartialWheel[];
}

/** The set's directory in the cache at `root`. It exists only if the installation is complete. */
export function directoryOf(root: string, { name, wheels }: WheelSet): string {
  const contents = JSON.stringify(wheels.map(({ sha256, files }) => [sha256, files]));
  return path.join(root, `${name}-${createHash('sha256').update(contents).digest('hex').slice(0, 16)}`);
}

/** Excludes wheels that an interrupted installation has unpacked. */
export function missingWheels(root: string, set: WheelSet): PartialWheel[] {
  const directory = directoryOf(root, set);
  if (existsSync(directory)) return [];
  return set.wheels.filter(({ files }) => !files.every((file) => existsSync(path.join(`${directory}.partial`, file))));
}

/** Disk space for the unpacked files and for one wheel at a time. */
export function diskBytesOf(wheels: readonly PartialWheel[]): number {
  return wheels.reduce((sum, wheel) => sum + wheel.unpackedBytes, Math.max(0, ...wheels.map(({ bytes }) => bytes)));
}

/** Downloads, verifies and unpacks the wheels sequentially. Resumes an interrupted installation. */
export async function installWheels(root: string, set: WheelSet, log: (line: string) => void): Promise<void> {
  const directory = directoryOf(root, set);
  const [partial, downloads] = [`${directory}.partial`, `${directory}.download`];
  for (const wheel of missingWheels(root, set)) {
    const download = path.join(downloads, wheel.package);
    const unpacked = path.join(download, 'unpacked');
    await unpackWheel(await fetchWheel(wheel, download, log), unpacked, wheel.files);
    for (const file of wheel.files) {
      // Python's zipfile drops permissions.
      if (file.includes('/bin/')) await chmod(path.join(unpacked, file), 0o755);
      await mkdir(path.dirname(path.join(partial, file)), { recursive: true });
      await rename(path.join(unpacked, file), path.join(partial, file));
    }
    await rm(download, { recursive: true });
  }
  if (!existsSync(directory)) await rename(partial, directory);
  await rm(downloads, { recursive: true, force: true });
}
