import { existsSync, realpathSync } from 'node:fs';
import { createRequire, registerHooks } from 'node:module';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import { findBackend, type KernelBackend, registerBackend } from '@tensorflow/tfjs-core';
import type { EngineSettings } from '../../../worker/engine/engine.ts';
import { nodeBackendName as name, polyfillNodeUtil } from '../../../worker/engine/tfjs/node-package.ts';
import { type StockPaths, stockPaths } from './paths.ts';

/** The backend imports tfjs-core either directly or through the union package. */
const core = '@tensorflow/tfjs-core';
const unionPackage = '@tensorflow/tfjs';

/**
 * Opens the stock Node backend and registers it with this checkout's TensorFlow.js, because two copies of tfjs-core
 * cannot interoperate. A worker that runs from its bundle loads this file too, so it must not import Hayate's `tf`.
 * @throws RangeError if the backend is not installed, or if a GPU is requested.
 */
export function openStockBackend({ device }: EngineSettings): { name: string } {
  if (device === 'gpu') throw new RangeError('this build of tfjs-node computes on the CPU');
  const paths = stockPaths(process.env);
  if (!existsSync(paths.directory)) {
    throw new RangeError('tfjs-node is not installed; run npm run bench -- stock-setup');
  }
  configure();
  const opened = findBackend(name) as KernelBackend | null;
  const backend = opened ?? load(paths);
  if (opened === null) registerBackend(name, () => backend);
  return { name };
}

/** TensorFlow reads these when it is loaded. */
function configure(): void {
  process.env['TF_CPP_MIN_LOG_LEVEL'] ??= '2';
  process.env['TF_ENABLE_ONEDNN_OPTS'] ??= '1';
}

function load({ directory, modules, binding }: StockPaths): KernelBackend {
  const require = createRequire(new URL('../../../worker/engine/tf.ts', import.meta.url));
  const ourCore = require.resolve(core);
  const inside = `${pathToFileURL(realpathSync(directory)).href}/`;
  registerHooks({
    resolve: (specifier, context, next) => {
      const isCore =
        context.parentURL?.startsWith(inside) === true && (specifier === core || specifier === unionPackage);
      return next(isCore ? ourCore : specifier, context);
    },
  });
  polyfillNodeUtil();
  const dist = path.join(modules, '@tensorflow/tfjs-node', 'dist');
  require(path.join(dist, 'register_all_kernels.js'));
  type Constructor = new (binding: unknown, packageName: string) => KernelBackend;
  const { NodeJSKernelBackend } = require(path.join(dist, 'nodejs_kernel_backend.js')) as {
    NodeJSKernelBackend: Constructor;
  };
  return new NodeJSKernelBackend(require(binding), '@tensorflow/tfjs-node');
}
