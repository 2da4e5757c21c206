import path from 'node:path';
import { cachePaths } from './cache.ts';
import { linkHostCuda } from './cuda/host.ts';
import { prepareEngine } from './prepare.ts';
import { gpuRelease } from './release.ts';

/** Entry point of `npm run native`. Images and bundles have no `hayate` CLI and run it directly. */
const say = (line: string): void => console.log(line);
const complain = (line: string): void => console.error(line);
const usage = `usage: npm run native -- cpu | gpu | doctor | link-cuda FOLDER...
  cpu        fetches TensorFlow's library for CPUs and builds the native engine
  gpu        the same for NVIDIA GPUs, with CUDA's libraries
  doctor     says what is there, and why a GPU is or is not used
  link-cuda  instead of fetching CUDA's libraries uses the host's below these folders, for measurements`;

async function main(command: string, more: readonly string[]): Promise<number> {
  switch (command) {
    case 'cpu':
    case 'gpu':
    case 'doctor':
      return prepareEngine(command, process.env, say, complain);
    case 'link-cuda':
      return linkCuda(more);
    default:
      complain(usage);
      return 2;
  }
}

/** Also accepts a different CUDA major version than TensorFlow was built for. That has worked, but is unsupported. */
function linkCuda(folders: readonly string[]): number {
  if (folders.length === 0) {
    complain(usage);
    return 2;
  }
  const { root } = cachePaths(process.env, gpuRelease);
  const { linked, missing } = linkHostCuda(
    folders.map((folder) => path.resolve(folder)),
    root,
  );
  for (const [name, file] of linked) say(`${name.padEnd(19)} ${file}`);
  for (const name of missing) complain(`${name.padEnd(19)} not found below ${folders.join(', ')}`);
  return missing.length > 0 ? 1 : 0;
}

process.exitCode = await main(process.argv[2] ?? '', process.argv.slice(3));
