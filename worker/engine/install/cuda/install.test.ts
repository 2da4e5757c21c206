import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { InstallError } from '../install-error.ts';
import {
  cudaDiskBytes,
  cudaLibraryDirectory,
  cudaPaths,
  findCudaFiles,
  installCuda,
  isCudaInstalled,
  linkedBesideLibrary,
  missingWheels,
} from './install.ts';
import { type CudaWheel, cudaLibraryBytes, cudaWheels } from './wheels.ts';

const digest = (text: string) => createHash('sha256').update(text).digest('hex');
const wheelOf = (name: string, ...libraries: string[]): CudaWheel => ({
  package: name,
  version: '1',
  pythonVersion: '3.11',
  platform: 'any',
  bytes: 10,
  sha256: digest(name),
  folder: `nvidia/${name}/lib`,
  libraries,
});
const wheels = [
  wheelOf('one', 'libone.so.1', 'libone_more.so.1'),
  wheelOf('two', 'libtwo.so.2', ...linkedBesideLibrary),
];

describe('installCuda @native', () => {
  let root: string;
  beforeEach(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-cuda-'));
    mkdirSync(library());
  });
  afterEach(() => rmSync(root, { recursive: true }));

  /**
   * Runs `body` with a fake python3. A download writes a wheel that contains the package name, or fails for the package
   * `failing`. Unpacking creates the requested files.
   */
  const withPython = async (failing: string, body: () => Promise<void>) => {
    const bin = path.join(root, 'bin');
    mkdirSync(bin, { recursive: true });
    const script = `#!/bin/sh
if [ "$1" = -c ]; then
  target=$4; shift 4
  for file; do mkdir -p "$target/\${file%/*}"; echo "$file" > "$target/$file"; done
  exit
fi
for last; do case $last in *==1) name=\${last%==1};; esac; done
echo "$name" >> ${root}/requests
if [ "$name" = "${failing}" ]; then echo "Traceback"; echo "the network is gone"; exit 1; fi
printf "$name" > "$last/$name.whl"
`;
    writeFileSync(path.join(bin, 'python3'), script);
    chmodSync(path.join(bin, 'python3'), 0o755);
    const before = process.env['PATH'];
    process.env['PATH'] = `${bin}:${before}`;
    try {
      await body();
    } finally {
      process.env['PATH'] = before;
    }
  };
  const cache = () => path.join(root, 'cache');
  const library = () => path.join(root, 'library');

  it("installs all libraries on TensorFlow's search path and cleans up", async () => {
    await withPython('', () => installCuda(cache(), library(), wheels, () => {}));
    assert.deepEqual(readdirSync(cudaLibraryDirectory(cache())), [
      ...[...linkedBesideLibrary].sort(),
      'libone.so.1',
      'libone_more.so.1',
      'libtwo.so.2',
    ]);
    assert.match(readFileSync(path.join(library(), 'libnvrtc.so.12'), 'utf8'), /libnvrtc/);
    assert.deepEqual(
      readdirSync(cache()).sort(),
      [path.basename(cudaPaths(cache(), wheels).directory), 'nvidia'].sort(),
    );
    assert.equal(await isCudaInstalled(cache(), library(), wheels), true);
  });

  it('reports a network failure in one line and resumes on the next run', async () => {
    const { directory, link } = cudaPaths(cache(), wheels);
    await withPython('two', () =>
      assert.rejects(
        installCuda(cache(), library(), wheels, () => {}),
        (error: unknown) =>
          error instanceof InstallError &&
          /^pip could not fetch two 1 \(the network is gone\);[^\n]*$/.test(error.message),
      ),
    );
    assert.deepEqual([existsSync(directory), existsSync(link)], [false, false]);
    assert.deepEqual(missingWheels(cache(), wheels), [wheels[1]]);
    rmSync(path.join(root, 'requests'));
    await withPython('', () => installCuda(cache(), library(), wheels, () => {}));
    assert.equal(readFileSync(path.join(root, 'requests'), 'utf8'), 'two\n');
    assert.equal(await isCudaInstalled(cache(), library(), wheels), true);
  });

  it('rejects a wheel with the wrong digest', async () => {
    const other = wheels.map((wheel) => ({ ...wheel, sha256: digest('another') }));
    await withPython('', () =>
      assert.rejects(
        installCuda(cache(), library(), other, () => {}),
        /one\.whl has the digest/,
      ),
    );
    assert.equal(await isCudaInstalled(cache(), library(), other), false);
  });

  it('reinstalls when the pinned wheels change', async () => {
    const next = [wheelOf('three', 'libthree.so.3', ...linkedBesideLibrary)];
    await withPython('', async () => {
      await installCuda(cache(), library(), wheels, () => {});
      assert.equal(await isCudaInstalled(cache(), library(), next), false);
      await installCuda(cache(), library(), next, () => {});
    });
    assert.deepEqual(readdirSync(cudaLibraryDirectory(cache())), [...[...linkedBesideLibrary].sort(), 'libthree.so.3']);
  });
});

describe('cudaDiskBytes @native', () => {
  it('counts the missing libraries plus the largest missing wheel', () => {
    const all = cudaDiskBytes(cudaWheels, cudaWheels);
    assert.equal(all, cudaLibraryBytes + 716_538_495);
    assert.ok(cudaDiskBytes(cudaWheels.slice(3), cudaWheels) < all / 2 + 4e8);
    assert.equal(cudaDiskBytes([], cudaWheels), 0);
  });
});

describe('cudaWheels @native', () => {
  it('list every library once', () => {
    const names = cudaWheels.flatMap(({ libraries }) => libraries);
    assert.equal(new Set(names).size, names.length);
    for (const { sha256 } of cudaWheels) assert.match(sha256, /^[0-9a-f]{64}$/);
  });
});

describe('findCudaFiles @native', () => {
  it('searches LD_LIBRARY_PATH, then the cache, then the system paths', () => {
    const root = mkdtempSync(path.join(tmpdir(), 'hayate-cuda-'));
    const own = path.join(root, 'own');
    const installed = cudaLibraryDirectory(root);
    for (const directory of [own, installed]) mkdirSync(directory, { recursive: true });
    writeFileSync(path.join(own, 'libcublas.so.13'), '');
    writeFileSync(path.join(installed, 'libcublas.so.12'), '');
    writeFileSync(path.join(installed, 'libother.so.1'), '');
    const linker =
      '1 libs found\n\tlibcudnn.so.9 (libc6,x86-64) => /usr/lib/libcudnn.so.9\n\tlibz.so.1 => /usr/lib/libz.so.1';
    assert.deepEqual(findCudaFiles(root, `:${own}:/nowhere`, linker), [
      path.join(own, 'libcublas.so.13'),
      path.join(installed, 'libcublas.so.12'),
      '/usr/lib/libcudnn.so.9',
    ]);
    rmSync(root, { recursive: true });
  });
});
