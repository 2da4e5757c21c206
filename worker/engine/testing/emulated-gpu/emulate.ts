import { spawn } from 'node:child_process';
import { existsSync } from 'node:fs';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { addonSources, type CachePaths, cachePaths, compilerFlags, sourceDirectory } from '../../install/cache.ts';
import { compileVariant } from '../../install/compile.ts';
import { inspectMachine } from '../../install/machine.ts';
import { gpuRelease } from '../../install/release.ts';
import { skipCommand } from '../skip.ts';
import { writeKernels } from './kernel-sources.ts';

const checkout = path.resolve(import.meta.dirname, '../../../..');
const mocha = path.join(checkout, 'node_modules', 'mocha', 'bin', 'mocha.js');
const tests = [
  ...['engine', 'kernels', 'formats', 'loopback', 'restart'].map((name) => `worker/engine/native/${name}.test.ts`),
  'worker/compile/choose-layout.test.ts',
  'worker/rank/compute/optimizers.test.ts',
  'worker/step/watch-reuse.test.ts',
  'worker/step/image-input.test.ts',
  'worker/graph/loss/references.test.ts',
  'test/e2e/gpu-group.test.ts',
];
/** A short training by two ranks. It fails if they end with different weights. */
function byTwo(model: string, imageSize: number): string[] {
  const small = ['--image-size', String(imageSize), '--width', '0.0625', '--batch', '2'];
  const how = ['--engine', 'native', '--device', 'gpu', '--resident-batch', '--warm-up', '3', '--steps', '4'];
  return ['test/bench/main.ts', 'train', '--model', model, ...small, ...how, '--world-size', '2'];
}

const runs: readonly (readonly string[])[] = [
  [mocha, '--timeout', '600000', ...tests],
  [
    mocha,
    '--timeout',
    '600000',
    '--grep',
    'with 2 ranks|with 4 ranks, 2|fails',
    'worker/engine/native/gpu/all-reduce.test.ts',
  ],
  byTwo('alexnet', 67),
  byTwo('vgg16', 32),
  byTwo('resnet50', 32),
];

const flags = [...compilerFlags.filter((flag) => flag !== '-O3' && flag !== '-Wall'), '-O1', '-g', '-w'];
/** Files of the addon that need a real GPU. */
const real = ['gpu/cuda_driver.cc', 'gpu/open.cc', 'gpu/all_reduce/nccl.cc'];

async function build(installed: CachePaths, nodeHeaders: string, caches: string): Promise<void> {
  await writeKernels(caches);
  const engine = addonSources('gpu').engine.filter((file) => !real.includes(path.relative(sourceDirectory, file)));
  const device = path.join(import.meta.dirname, 'emulated-device.cc');
  const variant = { flags: [...flags, '-I', caches], engine: [...engine, device] };
  await compileVariant(installed, gpuRelease, nodeHeaders, caches, variant);
}

/** Runs one of {@link runs}. Returns whether it has passed. */
async function runEmulated(args: readonly string[], caches: string): Promise<boolean> {
  const env = {
    ...process.env,
    XDG_CACHE_HOME: caches,
    TMPDIR: caches,
    HAYATE_TEST_DEVICE: 'gpu',
    HAYATE_GPU_ALLOCATOR: 'own',
    EMULATED_GPU: '1',
  };
  const child = spawn(process.execPath, [...args], { cwd: checkout, stdio: 'inherit', env });
  const code = await new Promise<number | string>((resolve) => {
    child.once('close', (status, signal) => resolve(status ?? signal ?? 'nothing'));
  });
  if (code !== 0) console.error(`${args.join(' ')}: ended with ${code}`);
  return code === 0;
}

/**
 * `npm run test:emulated-gpu`: compiles the addon for GPUs with an emulated one (emulated-device.cc), and runs its
 * tests and a few jobs. If TensorFlow for GPUs or g++ is not installed, it says so and does nothing. Returns the
 * exit status.
 */
async function emulate(): Promise<number> {
  const paths = cachePaths(process.env, gpuRelease);
  const { compiler, nodeHeaders } = await inspectMachine(paths.root, process.env);
  if (!existsSync(paths.library))
    return skipCommand('TensorFlow for GPUs is not installed here; run npx hayate native gpu');
  if (compiler === undefined || nodeHeaders === undefined) return skipCommand("g++ or Node's headers are missing");
  const caches = await mkdtemp(path.join(tmpdir(), 'hayate-emulated-'));
  try {
    await build(paths, nodeHeaders, caches);
    let passed = true;
    for (const run of runs) passed = (await runEmulated(run, caches)) && passed;
    return passed ? 0 : 1;
  } finally {
    await rm(caches, { recursive: true, force: true });
  }
}

process.exitCode = await emulate();
