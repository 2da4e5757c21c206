import path from 'node:path';
import { cachePaths } from './cache.ts';
import { linkHostCuda } from './cuda/host.ts';
import { prepareEngine } from './prepare.ts';
import { gpuRelease } from './release.ts';

/** Entry point of `npm run native`. Images and bundles have no `hayate` CLI and run it directly. */
const log = (line: string): void => console.log(line);
const logError = (line: string): void => console.error(line);
const usage = `usage: npm run native -- cpu | gpu | doctor | link-cuda DIR...
  cpu        fetches TensorFlow's library for CPUs and builds the native engine
  gpu        the same for NVIDIA GPUs, with CUDA's libraries
  doctor     reports what is installed and whether a GPU is usable
  link-cuda  uses the host's CUDA libraries in these directories instead of downloading them (for benchmarks)`;

async function main(command: string, more: readonly string[]): Promise<number> {
  switch (command) {
    case 'cpu':
    case 'xla':
    case 'gpu':
    case 'doctor':
      return prepareEngine(command, process.env, log, logError);
    case 'link-cuda':
      return linkCuda(more);
    default:
      logError(usage);
      return 2;
  }
}

/** Also accepts a different CUDA major version than TensorFlow was built for. That has worked, but is unsupported. */
function linkCuda(directories: readonly string[]): number {
  if (directories.length === 0) {
    logError(usage);
    return 2;
  }
  const { root } = cachePaths(process.env, gpuRelease);
  const { linked, missing } = linkHostCuda(
    directories.map((directory) => path.resolve(directory)),
    root,
  );
  for (const [name, file] of linked) log(`${name.padEnd(19)} ${file}`);
  for (const name of missing) logError(`${name.padEnd(19)} not found below ${directories.join(', ')}`);
  return missing.length > 0 ? 1 : 0;
}

process.exitCode = await main(process.argv[2] ?? '', process.argv.slice(3));
