import { existsSync, realpathSync } from 'node:fs';
import { createRequire, registerHooks } from 'node:module';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import type { EngineSettings } from '../../../worker/engine/engine.ts';
import { type Tensor, type Tf, tf } from '../../../worker/engine/tf.ts';
import { nodeBackendName as name, polyfillNodeUtil } from '../../../worker/engine/tfjs/node-package.ts';
import { type StockPaths, stockPaths } from './paths.ts';

export interface StockBackend {
  name: string;
  /** Peak allocator usage since the last call; undefined if statistics are unavailable. */
  takePeakBytes: () => number | undefined;
}

/** The part of NodeJSKernelBackend that is used here. */
type NodeBackend = ReturnType<Tf['findBackend']> & {
  isUsingGpuDevice: boolean;
  executeSingleOutput(op: string, attributes: object[], inputs: Tensor[]): Tensor;
};

/** The backend imports tfjs-core either directly or through the union package. */
const core = '@tensorflow/tfjs-core';
const unionPackage = '@tensorflow/tfjs';

const unitBytes = 256; // kUnit in allocator_peak.cc

/**
 * Opens the stock Node backend and registers it with this checkout's TensorFlow.js, because two copies of tfjs-core
 * cannot interoperate. The backend is a per-process singleton, so the first call fixes the device and precision.
 * @throws RangeError if the backend is not installed, or if a GPU is requested and none is found.
 */
export function openStockBackend({ device, precision }: EngineSettings): StockBackend {
  const paths = stockPaths(process.env, device);
  if (!existsSync(paths.directory)) {
    throw new RangeError(`--engine stock-node is not installed; run npm run bench -- stock-setup --device ${device}`);
  }
  configure(precision);
  const opened = tf.findBackend(name) as NodeBackend | null;
  const backend = opened ?? load(paths);
  if (device === 'gpu' && !backend.isUsingGpuDevice) {
    throw new RangeError('--device gpu: TensorFlow found no GPU; run npx hayate native doctor for details');
  }
  if (opened === null) tf.registerBackend(name, () => backend);
  return { name, takePeakBytes: () => (device === 'gpu' ? takePeakBytes(backend) : undefined) };
}

/** TensorFlow and CUDA read these when they are loaded. */
function configure(precision: EngineSettings['precision']): void {
  process.env['TF_FORCE_GPU_ALLOW_GROWTH'] ??= 'true';
  process.env['TF_CPP_MIN_LOG_LEVEL'] ??= '2';
  process.env['TF_ENABLE_ONEDNN_OPTS'] ??= '1';
  if (precision === 'float32') process.env['NVIDIA_TF32_OVERRIDE'] = '0';
  else delete process.env['NVIDIA_TF32_OVERRIDE'];
}

function load({ directory, modules, binding }: StockPaths): NodeBackend {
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
  type Constructor = new (binding: unknown, packageName: string) => NodeBackend;
  const { NodeJSKernelBackend } = require(path.join(dist, 'nodejs_kernel_backend.js')) as {
    NodeJSKernelBackend: Constructor;
  };
  return new NodeJSKernelBackend(require(binding), '@tensorflow/tfjs-node');
}

function takePeakBytes(backend: NodeBackend): number | undefined {
  const stats = backend.executeSingleOutput('HayateBenchAllocatorPeak', [], []);
  const [, peakUnits] = stats.dataSync();
  stats.dispose();
  return peakUnits === undefined || peakUnits <= 0 ? undefined : peakUnits * unitBytes;
}
