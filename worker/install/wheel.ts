import { createHash } from 'node:crypto';
import { createReadStream, existsSync } from 'node:fs';
import { chmod, mkdir, readdir, rename, rm, rmdir } from 'node:fs/promises';
import path from 'node:path';
import { pipeline } from 'node:stream/promises';
import { runCommand } from './command.ts';
import { InstallError } from './install-error.ts';

/** A Python wheel. `pythonVersion` and `platform` select one exact file, regardless of which Python runs pip. */
export interface Wheel {
  package: string;
  version: string;
  pythonVersion: string;
  platform: string;
  bytes: number;
  sha256: string;
}

/**
 * Downloads a wheel into a dedicated directory, verifies its digest and returns its path. Reuses a complete file from
 * an interrupted run.
 * @throws {@link InstallError} if pip fails or the digest does not match.
 */
export async function fetchWheel(wheel: Wheel, directory: string, log: (line: string) => void): Promise<string> {
  return (await verifiedWheel(wheel, directory)) ?? (await download(wheel, directory, log));
}

/** Empties `target`, then unpacks the files whose paths start with one of `members`. */
export async function unpackWheel(file: string, target: string, members: readonly string[]): Promise<void> {
  await rm(target, { recursive: true, force: true });
  await mkdir(target, { recursive: true });
  await runPython(['-c', unpacker, file, target, ...members], (reason) => `${file} cannot be unpacked (${reason})`);
}

const unpacker = `
import sys, zipfile
wheel, target, *prefixes = sys.argv[1:]
with zipfile.ZipFile(wheel) as archive:
    for name in archive.namelist():
        if name.startswith(tuple(prefixes)):
            archive.extract(name, target)
`;

/** Returns the wheel's path if an interrupted run has already downloaded it. Deletes other files that it finds. */
async function verifiedWheel(wheel: Wheel, directory: string): Promise<string | undefined> {
  for (const name of await readdir(directory).catch(() => [])) {
    const file = path.join(directory, name);
    if (name.endsWith('.whl') && (await sha256(file)) === wheel.sha256) return file;
    await rm(file, { recursive: true });
  }
  return undefined;
}

async function download(wheel: Wheel, directory: string, log: (line: string) => void): Promise<string> {
  const { package: name, version, pythonVersion, platform } = wheel;
  log(`downloading ${name} ${version} (${(wheel.bytes / 1e6).toFixed(0)} MB)`);
  const temporary = path.join(directory, 'pip');
  await mkdir(temporary, { recursive: true });
  const options = '-m pip download --quiet --disable-pip-version-check --no-cache-dir --no-deps --only-binary=:all:';
  const requirement = `--implementation cp --python-version ${pythonVersion} --platform ${platform} ${name}==${version}`;
  try {
    await runPython(
      [...`${options} ${requirement}`.split(' '), '--dest', directory],
      (reason) => `pip could not fetch ${name} ${version} (${reason}); retry, completed downloads are kept`,
      { TMPDIR: temporary }, // lets the next run clean up after a killed pip
    );
  } finally {
    await rm(temporary, { recursive: true, force: true });
    await rmdir(directory).catch(() => {}); // only if it is empty
  }
  const [file] = (await readdir(directory).catch(() => [])).filter((entry) => entry.endsWith('.whl'));
  if (file === undefined) throw new InstallError([`pip downloaded no wheel for ${name} ${version}; try again.`]);
  const fetched = path.join(directory, file);
  const found = await sha256(fetched);
  if (found === wheel.sha256) return fetched;
  await rm(fetched);
  throw new InstallError([
    `${file} has the digest sha256:${found}, expected sha256:${wheel.sha256}; it was removed. Check the package index that pip uses.`,
  ]);
}

async function runPython(
  args: readonly string[],
  formatError: (reason: string) => string,
  env: NodeJS.ProcessEnv = {},
): Promise<void> {
  try {
    await runCommand('python3', args, env);
  } catch (cause) {
    const reason = (cause as Error).message.trim().split('\n').at(-1) ?? '';
    throw new InstallError([`${formatError(reason)}.`], { retryable: true, cause });
  }
}

export async function sha256(file: string): Promise<string> {
  const hash = createHash('sha256');
  await pipeline(createReadStream(file, { highWaterMark: 1 << 20 }), hash);
  return hash.digest('hex');
}

export interface PartialWheel extends Wheel {
  files: readonly string[];
  unpackedBytes: number;
}

/** Wheels that share one directory, laid out like site-packages, so that their libraries find each other by RPATH. */
export interface WheelSet {
  name: string;
  wheels: readonly PartialWheel[];
}

/** The directory of a wheel set in the cache at `root`. The directory exists only if the installation is complete. */
export function directoryOf(root: string, { name, wheels }: WheelSet): string {
  const contents = JSON.stringify(wheels.map(({ sha256, files }) => [sha256, files]));
  return path.join(root, `${name}-${createHash('sha256').update(contents).digest('hex').slice(0, 16)}`);
}

/** The wheels of `set` that still need unpacking. Omits wheels that an interrupted installation fully unpacked. */
export function missingWheels(root: string, set: WheelSet): PartialWheel[] {
  const directory = directoryOf(root, set);
  if (existsSync(directory)) return [];
  return set.wheels.filter(({ files }) => !files.every((file) => existsSync(path.join(`${directory}.partial`, file))));
}

/** The disk space needed to install `wheels` one by one: all unpacked files, plus the largest single download. */
export function diskBytesOf(wheels: readonly PartialWheel[]): number {
  return wheels.reduce((sum, wheel) => sum + wheel.unpackedBytes, Math.max(0, ...wheels.map(({ bytes }) => bytes)));
}

/** The wheels that are missing from any of `sets`. If several sets need the same wheel, it is listed once. */
export function wheelsToDownload(root: string, sets: readonly WheelSet[]): Wheel[] {
  const missing = sets.flatMap((set) => missingWheels(root, set));
  return [...Map.groupBy(missing, ({ sha256 }) => sha256).values()].map(([first]) => first!);
}

/** Downloads, verifies and unpacks the wheels sequentially. Resumes an interrupted installation. */
export async function installWheels(
  root: string,
  sets: readonly WheelSet[],
  log: (line: string) => void,
): Promise<void> {
  for (const wheel of wheelsToDownload(root, sets)) {
    const uses = sets.flatMap((set) =>
      missingWheels(root, set)
        .filter(({ sha256 }) => sha256 === wheel.sha256)
        .map(({ files }) => ({ directory: directoryOf(root, set), files })),
    );
    const download = path.join(`${uses[0]!.directory}.download`, wheel.package);
    const file = await fetchWheel(wheel, download, log);
    for (const { directory, files } of uses) await installFiles(file, files, `${directory}.partial`);
    await rm(download, { recursive: true });
  }
  for (const directory of sets.map((set) => directoryOf(root, set))) {
    if (!existsSync(directory)) await rename(`${directory}.partial`, directory);
    await rm(`${directory}.download`, { recursive: true, force: true });
  }
}

/** Unpacks `files` to a temporary folder and then moves them to `target`, so that `target` never has partial files. */
async function installFiles(wheelFile: string, files: readonly string[], target: string): Promise<void> {
  const unpacked = path.join(path.dirname(wheelFile), 'unpacked');
  await unpackWheel(wheelFile, unpacked, files);
  for (const file of files) {
    // Make binaries executable again, because Python's zipfile drops permissions.
    if (file.includes('/bin/')) await chmod(path.join(unpacked, file), 0o755);
    await mkdir(path.dirname(path.join(target, file)), { recursive: true });
    await rename(path.join(unpacked, file), path.join(target, file));
  }
}
