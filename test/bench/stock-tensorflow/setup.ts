/** `npm run bench -- stock-setup`: installs tfjs-node as a baseline. */
import { existsSync } from 'node:fs';
import { mkdir, rename, rm } from 'node:fs/promises';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { runCommand } from '../../../worker/engine/install/command.ts';
import { inspectMachine } from '../../../worker/engine/install/machine.ts';
import { type StockPaths, stockPaths, stockPathsIn, stockVersion } from './paths.ts';

/** tfjs-node and the one dependency that this checkout does not provide. */
const packages = ['@tensorflow/tfjs-node', 'google-protobuf'];

/** Does nothing if the package is already installed. `argv` excludes the command name. */
export async function run(argv: string[]): Promise<void> {
  parseArgs({ args: argv });
  const paths = stockPaths(process.env);
  if (!existsSync(paths.directory)) await setUp(paths);
  console.log(`stock TensorFlow.js ${stockVersion} is ready in ${paths.directory}; choose it with --engine stock-node`);
}

/** Installs and compiles the package atomically. Throws a RangeError that lists all missing prerequisites. */
async function setUp(paths: StockPaths): Promise<void> {
  const { nodeHeaders, compiler } = await inspectMachine(path.dirname(paths.directory), process.env);
  const problems = missingHeaders(paths);
  if (compiler === undefined) problems.push('g++ is missing; install a C++17 compiler (Debian: g++).');
  if (nodeHeaders === undefined) problems.push("Node's headers are missing; run npm install in this checkout.");
  if (nodeHeaders === undefined || problems.length > 0) throw new RangeError(problems.join('\n'));
  const partial = stockPathsIn(`${paths.directory}.partial`, paths.library);
  await rm(partial.directory, { recursive: true, force: true });
  await install(partial);
  console.log('compiling the binding');
  await compile(partial, nodeHeaders, path.relative(paths.directory, paths.library));
  await rename(partial.directory, paths.directory);
}

/** Returns one message per missing TensorFlow header. */
function missingHeaders({ library }: StockPaths): string[] {
  const advice = 'run npx hayate native cpu';
  if (!existsSync(library)) return [`TensorFlow's library is not installed here; ${advice}.`];
  const needed = ['c/eager/c_api.h', 'core/platform/ctstring_internal.h'];
  return needed
    .filter((name) => !existsSync(path.join(library, 'include', 'tensorflow', name)))
    .map((name) => `tensorflow/${name} is missing; remove ${library} and ${advice}.`);
}

/** Skips the packages' install scripts, which would download a 2022 release of TensorFlow. */
async function install({ directory, modules }: StockPaths): Promise<void> {
  const everything = path.join(directory, 'npm');
  await mkdir(everything, { recursive: true });
  console.log(`installing @tensorflow/tfjs-node ${stockVersion}`);
  const options = ['--ignore-scripts', '--no-audit', '--no-fund', '--no-package-lock', '--prefix', everything];
  await runCommand('npm', ['install', ...options, `@tensorflow/tfjs-node@${stockVersion}`]);
  for (const name of packages) {
    await mkdir(path.dirname(path.join(modules, name)), { recursive: true });
    await rename(path.join(everything, 'node_modules', name), path.join(modules, name));
  }
  await rm(everything, { recursive: true });
}

async function compile({ modules, binding, library }: StockPaths, nodeHeaders: string, libraryFrom: string) {
  const sources = ['tfjs_backend.cc', 'tfjs_binding.cc'].map((name) =>
    path.join(modules, '@tensorflow/tfjs-node', 'binding', name),
  );
  const flags = ['-std=c++17', '-O2', '-fPIC', '-shared', '-w', '-DNAPI_VERSION=8'];
  const headers = ['-isystem', path.join(library, 'include'), '-isystem', nodeHeaders];
  const libraries = ['libtensorflow_cc.so.2', 'libtensorflow_framework.so.2'].map((name) => path.join(library, name));
  const search = `-Wl,-rpath,$ORIGIN/${libraryFrom}`;
  await runCommand('g++', [...flags, ...headers, ...sources, ...libraries, search, '-o', binding]);
}
