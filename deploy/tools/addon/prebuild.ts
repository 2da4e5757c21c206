/**
 * Builds the XLA addon for the npm package and the container images. It uses Zig's C++ compiler, which can target a
 * given glibc version from any host and is available as a pip wheel. See docs/design/engines-and-memory.md.
 */
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { chmod, copyFile, mkdir, mkdtempDisposable, readFile, rename, rm } from 'node:fs/promises';
import path from 'node:path';
import { cacheRoot } from '../../../worker/install/cache.ts';
import { InstallError } from '../../../worker/install/install-error.ts';
import { withLock } from '../../../worker/install/lock.ts';
import { findNodeHeaders, oldestGlibc } from '../../../worker/install/machine.ts';
import {
  directoryOf,
  fetchWheel,
  installWheels,
  unpackWheel,
  type Wheel,
  type WheelSet,
} from '../../../worker/install/wheel.ts';
import { compileXlaAddon } from '../../../worker/install/xla/compile.ts';
import { addonFileName } from '../../../worker/install/xla/paths.ts';
import { headerWheels } from '../../../worker/install/xla/wheels.ts';

type Log = (line: string) => void;

const zig = { package: 'ziglang', version: '0.15.2', pythonVersion: '3.12' };

const zigWheels: Readonly<Record<string, Wheel>> = {
  'linux-x64': {
    ...zig,
    platform: 'manylinux2014_x86_64',
    bytes: 93_508_126,
    sha256: '806316453d1ede7174ed3fefb8e5348154629089c3bb5fe812dfd0e172fac130',
  },
  'linux-arm64': {
    ...zig,
    platform: 'manylinux2014_aarch64',
    bytes: 90_542_084,
    sha256: 'edc0aa60ec964a4cf462d40f68d7de242ddf37fd9a80f2afaee6397059463230',
  },
  'darwin-x64': {
    ...zig,
    platform: 'macosx_12_0_x86_64',
    bytes: 97_049_112,
    sha256: '47af4f85e3e59bd672126cc026d3a01b516cad24b9a9ea075abfe8532f4c6bc1',
  },
  'darwin-arm64': {
    ...zig,
    platform: 'macosx_12_0_arm64',
    bytes: 92_993_702,
    sha256: 'acae2a9ce67ed249ad68d42c21bc73b5f9d51a33ba5ea42f609f78683e8d9bb7',
  },
};

const zigOptions = ['c++', '-target', `x86_64-linux-gnu.${oldestGlibc.join('.')}`, '-s'];
const versionScript = path.join(import.meta.dirname, 'exports.map');

const licenseFile = 'jaxlib-0.11.2.dist-info/licenses/LICENSE.txt';

/**
 * The wheels that contain XLA's headers. The license file of jaxlib is unpacked too, because the XLA plugins include no
 * license file of their own.
 */
const inputs: WheelSet = {
  name: 'xla-release',
  wheels: headerWheels.wheels.map((wheel) =>
    wheel.package === 'jaxlib' ? { ...wheel, files: [...wheel.files, licenseFile] } : wheel,
  ),
};

/** The directory where deploy/images/Dockerfile expects the addon. Git ignores this directory. */
export const imageDirectory = path.resolve(import.meta.dirname, '../../images/prebuilt');

/**
 * Empties `directory` and puts the addon and XLA-LICENSE.txt into it. The addon is cached until its sources change.
 * @returns the addon's path
 * @throws InstallError if a download or the compiler fails
 */
export async function prebuildAddon(directory: string, env: NodeJS.ProcessEnv, log: Log): Promise<string> {
  const root = cacheRoot(env);
  const name = addonFileName();
  const toolchain = JSON.stringify([zig, zigOptions, await readFile(versionScript, 'utf8')]);
  const cached = path.join(root, `prebuilt-${createHash('sha256').update(toolchain).digest('hex').slice(0, 16)}`, name);
  const build = async () => {
    await installWheels(root, [inputs], log);
    if (!existsSync(cached)) await compile(cached, root, log);
  };
  // Without a lock, concurrent builds would delete each other's downloads and leave an incomplete compiler behind.
  await withLock(`${root} addon`.slice(-90), build, () => log('waiting for another process to build the addon'));
  await rm(directory, { recursive: true, force: true });
  await mkdir(directory, { recursive: true });
  await copyFile(cached, path.join(directory, name));
  await copyFile(path.join(directoryOf(root, inputs), licenseFile), path.join(directory, 'XLA-LICENSE.txt'));
  return path.join(directory, name);
}

async function compile(target: string, root: string, log: Log): Promise<void> {
  const node = findNodeHeaders();
  if (node === undefined) throw new InstallError(["Node's headers are missing; run npm install in this checkout."]);
  const directory = await installZig(root, log);
  log('compiling the addon');
  // Zig compiles the C++ runtime on first use and stores the result in this cache.
  const cache = path.join(directory, 'cache');
  await compileXlaAddon(
    target,
    { xla: directoryOf(root, inputs), node },
    [path.join(directory, 'zig'), ...zigOptions, `-Wl,--version-script=${versionScript}`],
    { ZIG_GLOBAL_CACHE_DIR: cache, ZIG_LOCAL_CACHE_DIR: cache },
  );
}

async function installZig(root: string, log: Log): Promise<string> {
  const directory = path.join(root, `zig-${zig.version}`);
  if (existsSync(directory)) return directory;
  const host = `${process.platform}-${process.arch}`;
  const wheel = zigWheels[host];
  if (wheel === undefined) throw new InstallError([`The addon cannot be built on ${host}; use Linux or macOS.`]);
  // Each build downloads to its own directory, since the package and the images may be built at the same time.
  await using download = await mkdtempDisposable(`${directory}.download-`);
  const unpacked = path.join(download.path, 'unpacked');
  await unpackWheel(await fetchWheel(wheel, download.path, log), unpacked, ['ziglang/']);
  await chmod(path.join(unpacked, 'ziglang/zig'), 0o755);
  await rename(path.join(unpacked, 'ziglang'), directory).catch((error: unknown) => {
    if (!existsSync(directory)) throw error;
  });
  return directory;
}

if (import.meta.main) {
  try {
    console.log(await prebuildAddon(imageDirectory, process.env, console.log));
  } catch (error) {
    if (!(error instanceof InstallError)) throw error;
    console.error(error.message);
    process.exitCode = 1;
  }
}
