import type { BackendWasm } from '@tensorflow/tfjs-backend-wasm';
import * as tf from '@tensorflow/tfjs-core';
import { EngineError } from '../../errors/engine-error.ts';
import type { ByteMeter } from '../byte-meter.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { override } from '../override.ts';
import { bytesOf, type DType, type HostData } from '../tensor.ts';
import { Device, type KernelInputs, type KernelOutputs } from './device.ts';
import { type MeteredWasm, ShapeBackend, shareTensorIds } from './metered-wasm.ts';

type TensorInfo = tf.TensorInfo;
type Native = (...args: unknown[]) => unknown;
type Cwrap = (name: string, result: string | null, types: string[]) => Native;

let loading: Promise<BackendWasm['wasm']> | undefined;
const mode = { computes: true };

/**
 * Loads TensorFlow.js's WASM module once per process, with one heap of at most 4 GiB. Wraps the module's native
 * functions, so that they can be skipped when only tensor shapes are needed. The kernels then still return output
 * tensors of the right shape, because the outputs are allocated in JavaScript.
 */
export function loadWasmModule(): Promise<BackendWasm['wasm']> {
  loading ??= load();
  return loading;
}

async function load(): Promise<BackendWasm['wasm']> {
  tf.env().set('PROD', true);
  const loaded = await tf.setBackend('wasm');
  if (!loaded) throw new EngineError('engineMissing', 'the WebAssembly engine cannot be loaded on this machine');
  await tf.ready();
  const stock = tf.findBackend('wasm') as BackendWasm;
  // The program may have tensors in the same module, such as the weights of a model from `loadModel`.
  shareTensorIds(stock);
  const { wasm } = stock;
  const cwrap: Cwrap = (...signature) => {
    const native = (wasm as unknown as { cwrap: Cwrap }).cwrap(...signature);
    return (...args) => (mode.computes ? native(...args) : 0);
  };
  for (const kernel of tf.getKernelsForBackend('wasm')) kernel.setupFunc?.({ wasm: { cwrap } });
  return wasm;
}

/** Runs kernels on TensorFlow.js's WASM backend. With a {@link ShapeBackend}, it computes only shapes. */
export class WasmDevice extends Device {
  readonly name = 'wasm';
  readonly backend: MeteredWasm;
  readonly meter: ByteMeter;
  override readonly computes: boolean;

  constructor(backend: MeteredWasm) {
    super();
    this.backend = backend;
    this.meter = backend.meter;
    this.computes = !(backend instanceof ShapeBackend);
  }

  override allocate(shape: readonly number[], dtype: DType = 'float32', values?: HostData): TensorInfo {
    return this.backend.makeOutput([...shape], dtype, undefined, values);
  }

  view(info: TensorInfo): HostData {
    return this.backend.typedArrayFromHeap(info);
  }

  override invalidate({ dataId }: TensorInfo): void {
    this.backend.renew(dataId);
  }

  withScratch<T>(body: (device: Device) => T): T {
    return body(new WasmDevice(new ShapeBackend()));
  }

  override runStock(name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs {
    if (name.startsWith('Dilation2D'))
      throw new EngineError('kernelMissing', 'dilation2d would give wrong results here; use pooling or a convolution');
    const skipped = this.computes ? undefined : allocateOutputsOfCopy(this, name, inputs, attrs);
    if (skipped !== undefined) return skipped;
    using _mode = override(mode, { computes: this.computes });
    return super.runStock(name, inputs, attrs);
  }

  call(name: string, inputs: KernelInputs, attrs: KernelAttrs): TensorInfo {
    return this.runStock(name, inputs, attrs) as TensorInfo;
  }

  /** Calls `body` with a zero-copy slice of `info`, starting at element `start`. The slice has its own tensor id. */
  withSlice<T>(info: TensorInfo, start: number, shape: readonly number[], body: (part: TensorInfo) => T): T {
    const { backend } = this;
    const part = backend.makeOutput(
      [...shape],
      info.dtype,
      this.backend.getMemoryOffset(info.dataId) + bytesOf({ ...info, shape: [start] }),
    );
    try {
      return body(part);
    } finally {
      backend.wasm.tfjs.disposeData(backend.dataIdMap.get(part.dataId).id);
      backend.dataIdMap.delete(part.dataId);
    }
  }
}

/**
 * Replaces Slice, SplitV and Concat when only shapes are computed: it allocates their outputs but copies nothing. The
 * real kernels would be slow, because they loop over all rows in JavaScript. Returns undefined for other kernels.
 */
function allocateOutputsOfCopy(device: Device, name: string, inputs: KernelInputs, attrs: KernelAttrs) {
  const x = inputs['x'] as TensorInfo;
  if (name === 'Slice') {
    const [, shape] = tf.slice_util.parseSliceParams(x, attrs['begin'] as number[], attrs['size'] as number[]);
    return device.allocate(shape!, x.dtype as DType);
  }
  if (name === 'SplitV') {
    const [axis] = tf.util.parseAxisParam(attrs['axis'] as number, x.shape);
    const sizes = tf.backend_util.prepareSplitSize(x, attrs['numOrSizeSplits'] as number | number[], axis);
    return sizes.map((size) => device.allocate(x.shape.with(axis!, size), x.dtype as DType));
  }
  const tensors = name === 'Concat' ? (inputs['tensors'] as TensorInfo[]) : [];
  if (tensors.length < 2 || tensors.some(({ shape }) => shape.includes(0))) return undefined;
  const shapes = tensors.map(({ shape }) => shape);
  const [axis] = tf.util.parseAxisParam(attrs['axis'] as number, shapes[0]!);
  tf.backend_util.assertParamsConsistent(shapes, axis!);
  return device.allocate(tf.backend_util.computeOutShape(shapes, axis!), tensors[0]!.dtype as DType);
}
