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
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { requiredCudaLibraries } from './cuda/gpu-support.ts';
import { InstallError } from './install-error.ts';
import { directoryOf, diskBytesOf, installWheels, missingWheels, type PartialWheel } from './wheel.ts';
import { pluginWheels } from './xla/wheels.ts';

const digest = (text: string) => createHash('sha256').update(text).digest('hex');
const wheelOf = (name: string, ...files: string[]): PartialWheel => ({
  package: name,
  version: '1',
  pythonVersion: '3.11',
  platform: 'any',
  bytes: 10,
  sha256: digest(name),
  files,
  unpackedBytes: 100,
});
const set = {
  name: 'set',
  wheels: [wheelOf('one', 'nvidia/lib/one.so', 'nvidia/bin/tool'), wheelOf('two', 'nvidia/lib/two.so')],
};

describe('installWheels @native', () => {
  let root: string;
  beforeEach(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-cuda-'));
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
  const install = (wheels = set) => installWheels(cache(), [wheels], () => {});

  it('merges the wheels into one directory, makes tools executable and cleans up', async () => {
    await withPython('', install);
    const directory = directoryOf(cache(), set);
    assert.deepEqual(readdirSync(path.join(directory, 'nvidia/lib')), ['one.so', 'two.so']);
    assert.equal(statSync(path.join(directory, 'nvidia/bin/tool')).mode & 0o111, 0o111);
    assert.deepEqual(readdirSync(cache()), [path.basename(directory)]);
    assert.deepEqual(missingWheels(cache(), set), []);
  });

  it('downloads a wheel once for all the sets that need files of it', async () => {
    const headers = { name: 'headers', wheels: [wheelOf('one', 'include/one.h')] };
    await withPython('', () => installWheels(cache(), [set, headers], () => {}));
    assert.equal(readFileSync(path.join(root, 'requests'), 'utf8'), 'one\ntwo\n');
    assert.deepEqual(readdirSync(directoryOf(cache(), headers), { recursive: true }), ['include', 'include/one.h']);
    assert.equal(readdirSync(cache()).length, 2);
  });

  it('reports a network failure in one line and resumes on the next run', async () => {
    const message = /^pip could not fetch two 1 \(the network is gone\);[^\n]*$/;
    await assert.rejects(withPython('two', install), { name: InstallError.name, message });
    assert.ok(!existsSync(directoryOf(cache(), set)));
    assert.deepEqual(missingWheels(cache(), set), [set.wheels[1]]);
    rmSync(path.join(root, 'requests'));
    await withPython('', install);
    assert.equal(readFileSync(path.join(root, 'requests'), 'utf8'), 'two\n');
    assert.ok(existsSync(directoryOf(cache(), set)));
  });

  it('rejects a wheel with the wrong digest', async () => {
    const other = { ...set, wheels: set.wheels.map((wheel) => ({ ...wheel, sha256: digest('another') })) };
    await withPython('', () => assert.rejects(install(other), /one\.whl has the digest/));
    assert.ok(!existsSync(directoryOf(cache(), other)));
  });

  it('reuses a complete wheel of an interrupted run, and downloads a truncated one again', async () => {
    for (const [name, contents] of Object.entries({ one: 'one', two: 'tw' })) {
      const download = path.join(`${directoryOf(cache(), set)}.download`, name);
      mkdirSync(download, { recursive: true });
      writeFileSync(path.join(download, `${name}.whl`), contents);
    }
    await withPython('', install);
    assert.equal(readFileSync(path.join(root, 'requests'), 'utf8'), 'two\n');
  });

  it('reinstalls when the pinned wheels change', async () => {
    const next = { ...set, wheels: [wheelOf('three', 'nvidia/lib/three.so')] };
    await withPython('', install);
    await withPython('', () => install(next));
    assert.deepEqual(readdirSync(path.join(directoryOf(cache(), next), 'nvidia/lib')), ['three.so']);
  });
});

describe('diskBytesOf', () => {
  it('counts the unpacked files plus the largest wheel', () => {
    assert.deepEqual([set.wheels, []].map(diskBytesOf), [210, 0]);
  });
});

describe('the CUDA wheels', () => {
  const isLicense = (file: string) => file.includes('.dist-info/licenses/');

  it('are installed with their licenses, because the GPU image redistributes them', () => {
    const unlicensed = pluginWheels.gpu.wheels.filter(({ files }) => !files.some(isLicense));
    // The images get the plugin's license from jaxlib; see deploy/tools/addon/prebuild.ts.
    assert.deepEqual(
      unlicensed.map((wheel) => wheel.package),
      ['jax-cuda13-pjrt'],
    );
  });

  it('list every required file once', () => {
    const names = pluginWheels.gpu.wheels
      .flatMap(({ files }) => files)
      .map((file) => (isLicense(file) ? file : path.basename(file)));
    assert.equal(new Set(names).size, names.length);
    for (const name of [...requiredCudaLibraries, 'ptxas', 'libdevice.10.bc']) assert.ok(names.includes(name), name);
    for (const { sha256 } of pluginWheels.gpu.wheels) assert.match(sha256, /^[0-9a-f]{64}$/);
  });
});
