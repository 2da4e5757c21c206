import { createRequire } from 'node:module';
import { cwd, dlopen, platform } from 'node:process';
import util from 'node:util';
import { engine, findBackend, type KernelBackend, version_core } from '@tensorflow/tfjs-core';
import { EngineError } from '../../errors/engine-error.ts';
import { type EngineSettings } from '../engine.ts';

export const nodeBackendName = 'tensorflow';

/** The packages that support each device. If none is installed, the error message recommends the last package. */
const packagesFor = {
  cpu: ['@tensorflow/tfjs-node-gpu', '@tensorflow/tfjs-node'],
  gpu: ['@tensorflow/tfjs-node-gpu'],
};

/**
 * Returns the tfjs-node backend. The package must be installed next to Hayate or in the working directory.
 * @throws EngineError `engineMissing` if the package is missing or fails to load.
 */
export function nodeBackend(device: EngineSettings['device'] = 'cpu'): KernelBackend {
  const registered = findBackend(nodeBackendName) as KernelBackend | null;
  if (registered !== null) return registered;
  const { backendName, backendInstance } = activeBackend();
  polyfillNodeUtil();
  const name = loadPackage(packagesFor[device]);
  Object.assign(activeBackend(), { backendName, backendInstance }); // loading the package switched backends
  const backend = findBackend(nodeBackendName) as KernelBackend | null;
  if (backend !== null) return backend;
  const install = `npm install ${name}@${version_core}`;
  throw new EngineError(
    'engineMissing',
    `${name} uses a separate copy of TensorFlow.js; run ${install} in Hayate's directory`,
  );
}

/** Polyfills the node:util functions that tfjs-node calls and that Node 23 removed. */
export function polyfillNodeUtil(): void {
  const old = util as unknown as Record<string, (value: unknown) => boolean>;
  old['isNullOrUndefined'] ??= (value) => value === null || value === undefined;
  old['isArray'] ??= Array.isArray;
}

/** Loads the first of `packages` that is installed, and returns its name. Loading it registers the backend. */
function loadPackage(packages: readonly string[]): string {
  const require = createRequire(import.meta.url);
  for (const name of packages) {
    let file: string;
    try {
      file = require.resolve(name, { paths: [import.meta.dirname, cwd()] });
    } catch {
      continue;
    }
    try {
      require(file);
      for (const loaded of Object.keys(require.cache)) if (/tfjs.*binding\.node$/.test(loaded)) keepLoaded(loaded);
      return name;
    } catch (cause) {
      const [reason] = (cause instanceof Error ? cause.message : String(cause)).split('\n');
      throw new EngineError('engineMissing', `${name} cannot be loaded: ${reason}`, { cause });
    }
  }
  const install = `npm install ${packages.at(-1)}@${version_core}`;
  throw new EngineError(
    'engineMissing',
    `the node engine needs TensorFlow.js's Node package; run ${install}, or unset HAYATE_ENGINE`,
  );
}

/** Keeps the native addon loaded. Node would unload it when the worker thread exits, and TensorFlow would crash. */
function keepLoaded(addon: string): void {
  const rtldLazy = 0x1;
  const rtldNodelete = 0x1000;
  if (platform === 'linux') dlopen({ exports: {} }, addon, rtldLazy | rtldNodelete);
}

/**
 * Returns the TensorFlow.js fields that select the active backend. Assigning to these fields is faster than calling
 * `setBackend`, which loops over all registered kernels.
 */
export function activeBackend(): { backendName: string; backendInstance: KernelBackend } {
  return engine() as unknown as { backendName: string; backendInstance: KernelBackend };
}
