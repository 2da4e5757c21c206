import { execFile, spawn } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, mkdtemp, readdir, readFile, rm, symlink } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { cacheRoot } from '../install/cache.ts';
import { inspectMachine } from '../install/machine.ts';
import { directoryOf } from '../install/wheel.ts';
import { compileXlaAddon } from '../install/xla/compile.ts';
import { xlaPaths } from '../install/xla/paths.ts';
import { headerWheels, pluginWheels } from '../install/xla/wheels.ts';
import { findingsOf } from './sanitizer-report.ts';
import { skipCommand } from './skip.ts';

const checkout = path.resolve(import.meta.dirname, '../../..');
const mocha = path.join(checkout, 'node_modules', 'mocha', 'bin', 'mocha.js');
const xlaTest = 'worker/engine/xla/pjrt/client.test.ts';
const runs: readonly (readonly string[])[] = [
  [mocha, xlaTest],
  ['test/bench/soak/xla-training.ts', '200'],
];

const sanitizerFlags = [
  '-g',
  '-fno-omit-frame-pointer',
  '-fsanitize=address,undefined',
  '-fno-sanitize-recover=undefined',
];

const asanOptions = [
  'detect_leaks=1',
  'malloc_context_size=20',
  // V8 and XLA mismatch some allocation and deallocation functions.
  'alloc_dealloc_mismatch=0',
  'handle_segv=1',
  'allow_user_segv_handler=1',
];

/**
 * Disables WebAssembly code GC, which intermittently crashes Node 24 when several threads use WebAssembly, either
 * silently or with `Check failed: jit_page_->allocations_.erase(addr) == 1` (nodejs/node#64500). These tests crashed in
 * two of four runs with code GC, and in none of three without it.
 */
const withoutCodeCollection = '--no-wasm-code-gc';

/** Runs one of {@link runs}. Returns true if it passes without sanitizer findings. */
async function runSanitized(args: readonly string[], caches: string, preload: readonly string[]): Promise<boolean> {
  const log = path.join(caches, 'report');
  const child = spawn(process.execPath, [withoutCodeCollection, ...args], {
    cwd: checkout,
    stdio: 'inherit',
    env: {
      ...process.env,
      XDG_CACHE_HOME: caches,
      LD_PRELOAD: preload.join(':'),
      ASAN_OPTIONS: [...asanOptions, `log_path=${log}`].join(':'),
      LSAN_OPTIONS: 'exitcode=0',
      UBSAN_OPTIONS: `print_stacktrace=1:log_path=${log}`,
    },
  });
  const code = await new Promise<number | string>((resolve) => {
    child.once('close', (status, signal) => resolve(status ?? signal ?? 'nothing'));
  });
  const reports: string[] = [];
  for (const name of await readdir(caches)) {
    if (!name.startsWith('report')) continue;
    reports.push(await readFile(path.join(caches, name), 'utf8'));
    await rm(path.join(caches, name));
  }
  const { errors, leaks } = findingsOf(reports.join('\n'));
  for (const problem of [...errors, ...leaks]) console.error(problem);
  console.log(
    `${args.slice(0, 2).join(' ')}: exited with ${code}, ${errors.length} errors, ${leaks.length} addon leaks`,
  );
  return code === 0 && errors.length + leaks.length === 0;
}

/** Libraries that must be loaded before Node starts. Undefined if the compiler has no sanitizers. */
async function sanitizerLibraries(): Promise<string[] | undefined> {
  const found: string[] = [];
  for (const name of ['libasan.so', 'libubsan.so', 'libstdc++.so']) {
    const { stdout } = await promisify(execFile)('g++', [`-print-file-name=${name}`]);
    if (!path.isAbsolute(stdout.trim())) return undefined;
    found.push(stdout.trim());
  }
  return found;
}

/**
 * `npm run test:sanitizers`: builds the addon with AddressSanitizer and UndefinedBehaviorSanitizer, then runs its
 * tests and a training run. Returns the exit code.
 */
async function sanitize(): Promise<number> {
  const root = cacheRoot(process.env);
  const { compiler, nodeHeaders } = await inspectMachine(root, process.env);
  const wheels = directoryOf(root, pluginWheels.cpu);
  const headers = directoryOf(root, headerWheels);
  if (!existsSync(wheels) || !existsSync(headers))
    return skipCommand('XLA is not installed; run npx hayate install cpu');
  if (compiler === undefined || nodeHeaders === undefined) return skipCommand("g++ or Node's headers are missing");
  const preload = await sanitizerLibraries();
  if (preload === undefined) return skipCommand('g++ has no sanitizer runtimes (Debian: libasan, libubsan)');
  const caches = await mkdtemp(path.join(tmpdir(), 'hayate-sanitized-'));
  try {
    const variant = xlaPaths({ XDG_CACHE_HOME: caches }, 'cpu');
    await mkdir(variant.root, { recursive: true });
    await symlink(wheels, directoryOf(variant.root, pluginWheels.cpu));
    // The addon's name has a hash of its sources.
    const toolchain = createHash('sha256')
      .update(JSON.stringify([sanitizerFlags, preload]))
      .digest('hex')
      .slice(0, 16);
    const addon = path.join(root, `sanitized-${toolchain}`, path.basename(variant.addon));
    if (!existsSync(addon))
      await compileXlaAddon(addon, { xla: headers, node: nodeHeaders }, ['g++', ...sanitizerFlags]);
    await symlink(addon, variant.addon);
    let passed = true;
    for (const args of runs) passed = (await runSanitized(args, caches, preload)) && passed;
    return passed ? 0 : 1;
  } finally {
    await rm(caches, { recursive: true, force: true });
  }
}

process.exitCode = await sanitize();
