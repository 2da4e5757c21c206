import { mkdir, rename, rm, writeFile } from 'node:fs/promises';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { runCommand } from '../command.ts';
import { filesOfAddon, xlaCompilerFlags, xlaSourceDirectory } from './paths.ts';
import { includeDirectories } from './wheels.ts';

export interface HeaderDirectories {
  /** The directory with the PJRT and FFI headers, which are unpacked from `headerWheels`. */
  xla: string;
  node: string;
}

/**
 * Compiles every C++ file under xla/addon, and creates `target` atomically.
 * @param compiler the compiler command and its leading arguments. It must accept the options of g++.
 * @param env additional environment variables for the compiler
 * @throws InstallError with the compiler's output
 */
export async function compileXlaAddon(
  target: string,
  { xla, node }: HeaderDirectories,
  [compiler, ...options]: readonly [string, ...string[]] = ['g++'],
  env: NodeJS.ProcessEnv = {},
): Promise<void> {
  const addonApi = path.dirname(fileURLToPath(import.meta.resolve('node-addon-api')));
  const headers = [...includeDirectories.map((name) => path.join(xla, name)), node, addonApi];
  const includes = ['-I', xlaSourceDirectory, ...headers.flatMap((directory) => ['-isystem', directory])];
  const unity = `${target}.cc`;
  const partial = `${target}.partial`;
  await mkdir(path.dirname(target), { recursive: true });
  try {
    // Compile all sources as one file (a unity build), so that the headers are parsed only once.
    const sources = filesOfAddon(xlaSourceDirectory).filter((name) => name.endsWith('.cc'));
    await writeFile(unity, sources.map((name) => `#include "${name}"\n`).join(''));
    await runCommand(compiler, [...options, ...xlaCompilerFlags, ...includes, unity, '-ldl', '-o', partial], env);
    await rename(partial, target);
  } finally {
    for (const file of [unity, partial]) await rm(file, { force: true });
  }
}
