import { execFile, spawn } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, mkdtemp, readdir, readFile, rm, symlink } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs, promisify } from 'node:util';
import { cacheRoot } from '../../install/cache.ts';
import { inspectMachine } from '../../install/machine.ts';
import { directoryOf } from '../../install/wheel.ts';
import { compileXlaAddon } from '../../install/xla/compile.ts';
import { xlaPaths } from '../../install/xla/paths.ts';
import { headerWheels, pluginWheels } from '../../install/xla/wheels.ts';
import { buildEmulator } from '../xla/testing/emulated-gpu/emulator.ts';
import { findingsOf } from './sanitizer-report.ts';
import { skipCommand } from './skip.ts';

const checkout = path.resolve(import.meta.dirname, '../../..');
const mocha = path.join(checkout, 'node_modules', 'mocha', 'bin', 'mocha.js');
const emulatorTests = [mocha, 'worker/engine/xla/nccl/all-reduce.test.ts', 'test/e2e/emulated-gpu/rehearsal.test.ts'];
/** The long selection leaves out fine-tuning, which mostly compiles. */
const selections = { short: ['--grep', '@sanitized'], long: ['--invert', '--grep', 'fine-tune'] };

interface Sanitizer {
  flags: readonly string[];
  /** Must be loaded before Node starts. */
  libraries: readonly string[];
  variables: (log: string) => Record<string, string>;
  /** The arguments of Node for each run besides that on the emulator. */
  runs: readonly (readonly string[])[];
}

const address: Sanitizer = {
  flags: ['-fsanitize=address,undefined', '-fno-sanitize-recover=undefined'],
  libraries: ['libasan.so', 'libubsan.so'],
  variables: (log) => ({
    ASAN_OPTIONS: [
      'detect_leaks=1',
      'malloc_context_size=20',
      // V8 and XLA mismatch some allocation and deallocation functions.
      'alloc_dealloc_mismatch=0',
      'handle_segv=1',
      'allow_user_segv_handler=1',
      `log_path=${log}`,
    ].join(':'),
    LSAN_OPTIONS: 'exitcode=0',
    UBSAN_OPTIONS: `print_stacktrace=1:log_path=${log}`,
  }),
  runs: [
    [mocha, 'worker/engine/xla/pjrt/client.test.ts'],
    ['test/bench/soak/xla-training.ts', '200'],
  ],
};

const thread: Sanitizer = {
  flags: ['-fsanitize=thread'],
  libraries: ['libtsan.so'],
  // Node and XLA are not instrumented, and synchronize in ways that the sanitizer does not see.
  variables: (log) => ({ TSAN_OPTIONS: `ignore_noninstrumented_modules=1:exitcode=0:log_path=${log}` }),
  runs: [],
};

/**
 * Disables WebAssembly code GC, which intermittently crashes Node 24 when several threads use WebAssembly, either
 * silently or with `Check failed: jit_page_->allocations_.erase(addr) == 1` (nodejs/node#64500). These tests crashed in
 * two of four runs with code GC, and in none of three without it.
 */
const withoutCodeCollection = '--no-wasm-code-gc';

/** Returns true if the run passes without sanitizer findings. */
async function runSanitized(args: readonly string[], caches: string, variables: NodeJS.ProcessEnv): Promise<boolean> {
  const child = spawn(process.execPath, [withoutCodeCollection, ...args], {
    cwd: checkout,
    stdio: 'inherit',
    env: { ...process.env, ...variables, XDG_CACHE_HOME: caches },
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
  console.log(`${args.join(' ')}: exited with ${code}, ${errors.length} errors, ${leaks.length} addon leaks`);
  return code === 0 && errors.length + leaks.length === 0;
}

/** Undefined if the compiler lacks one of them. */
async function findLibraries(names: readonly string[]): Promise<string[] | undefined> {
  const found: string[] = [];
  for (const name of names) {
    const { stdout } = await promisify(execFile)('g++', [`-print-file-name=${name}`]);
    if (!path.isAbsolute(stdout.trim())) return undefined;
    found.push(stdout.trim());
  }
  return found;
}

/** Builds the addon and the GPU emulator with a sanitizer, and runs its tests. Returns the exit code. */
async function sanitize(sanitizer: Sanitizer, length: keyof typeof selections): Promise<number> {
  const root = cacheRoot(process.env);
  const { compiler, nodeHeaders } = await inspectMachine(root, process.env);
  const wheels = directoryOf(root, pluginWheels.cpu);
  const headers = directoryOf(root, headerWheels);
  if (!existsSync(wheels) || !existsSync(headers))
    return skipCommand('XLA is not installed; run npx hayate install cpu');
  if (compiler === undefined || nodeHeaders === undefined) return skipCommand("g++ or Node's headers are missing");
  const preload = await findLibraries([...sanitizer.libraries, 'libstdc++.so']);
  if (preload === undefined) return skipCommand(`g++ lacks one of ${sanitizer.libraries.join(', ')}`);
  const flags = ['-g', '-fno-omit-frame-pointer', ...sanitizer.flags];
  const caches = await mkdtemp(path.join(tmpdir(), 'hayate-sanitized-'));
  try {
    const variant = xlaPaths({ XDG_CACHE_HOME: caches }, 'cpu');
    await mkdir(variant.root, { recursive: true });
    await symlink(wheels, directoryOf(variant.root, pluginWheels.cpu));
    // The addon's name has a hash of its sources.
    const toolchain = createHash('sha256')
      .update(JSON.stringify([flags, preload]))
      .digest('hex')
      .slice(0, 16);
    const addon = path.join(root, `sanitized-${toolchain}`, path.basename(variant.addon));
    if (!existsSync(addon)) await compileXlaAddon(addon, { xla: headers, node: nodeHeaders }, ['g++', ...flags]);
    await symlink(addon, variant.addon);
    const variables = {
      ...sanitizer.variables(path.join(caches, 'report')),
      LD_PRELOAD: preload.join(':'),
      HAYATE_TEST_EMULATOR: await buildEmulator(flags),
    };
    let passed = true;
    for (const args of [...sanitizer.runs, [...emulatorTests, ...selections[length]]])
      passed = (await runSanitized(args, caches, variables)) && passed;
    return passed ? 0 : 1;
  } finally {
    await rm(caches, { recursive: true, force: true });
  }
}

/** `npm run test:sanitizers`: with AddressSanitizer and UndefinedBehaviorSanitizer, or else with ThreadSanitizer. */
const { values } = parseArgs({ options: { long: { type: 'boolean' }, thread: { type: 'boolean' } } });
process.exitCode = await sanitize(values.thread ? thread : address, values.long ? 'long' : 'short');
