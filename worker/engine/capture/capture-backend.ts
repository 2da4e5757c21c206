import {
  backend_util,
  type DataId,
  type DataType,
  getKernelsForBackend,
  registerBackend,
  registerKernel,
  setBackend,
  type TensorInfo,
  util,
} from '@tensorflow/tfjs-core';
import type { KernelAttrs } from '../kernel-call.ts';
import type { HostData } from '../tensor.ts';
import type { KernelInputs } from '../tfjs/device.ts';
import { customWasmKernels, runKernel } from '../tfjs/kernel-table.ts';
import { ShapeBackend, shapeDevice } from '../tfjs/shape-backend.ts';
import { dryRun, loadWasmModule } from '../tfjs/wasm-module.ts';
import { attentionShapes } from './attention-shapes.ts';

import '../tfjs/cpu.ts';

/** Observes a program that runs on a {@link CaptureBackend}. */
export interface Recorder {
  /** Called when a tensor is created from data: a weight or a constant. */
  data(dataId: DataId, values: HostData, shape: readonly number[], dtype: DataType): void;
  /** Called for each kernel. Returns its outputs. */
  kernel(name: string, inputs: KernelInputs, attrs: KernelAttrs): TensorInfo | TensorInfo[];
  /** Called when the program reads a tensor's values. */
  read(dataId: DataId): HostData;
}

/** A TensorFlow.js backend that reports kernel calls to a {@link Recorder} instead of executing them. */
export class CaptureBackend extends ShapeBackend {
  private recorder: Recorder | undefined;
  private inKernel = false;
  /** Values of tensors moved from other backends. Cached because module-level tensors appear in several captures. */
  private readonly moved = new WeakMap<DataId, Parameters<Recorder['data']>>();

  /** Runs `body` on this backend. */
  record<T>(recorder: Recorder, body: () => T): T {
    this.recorder = recorder;
    useBackend(captureName);
    try {
      return body();
    } finally {
      this.recorder = undefined;
      useBackend('cpu');
    }
  }

  /** Infers a kernel's outputs as shape-only tensors. */
  shapesOf(name: string, inputs: KernelInputs, attrs: KernelAttrs): TensorInfo | TensorInfo[] {
    this.inKernel = true;
    try {
      const shapes = attentionShapes.get(name)?.(inputs);
      if (shapes !== undefined) return shapes.map((shape) => this.makeOutput([...shape], 'float32'));
      if (name === 'SplitV') return this.splitShapes(inputs['x'] as TensorInfo, attrs);
      return dryRun(() => runKernel(shapeDevice(this), name, inputs, attrs));
    } finally {
      this.inKernel = false;
    }
  }

  /** The WASM kernel loops over all rows in JavaScript, even in a dry run. */
  private splitShapes(x: TensorInfo, attrs: KernelAttrs): TensorInfo[] {
    const [axis = 0] = util.parseAxisParam(attrs['axis'] as number, x.shape);
    const sizes = backend_util.prepareSplitSize(x, attrs['numOrSizeSplits'] as number | number[], axis);
    return sizes.map((size) => this.makeOutput(x.shape.with(axis, size), x.dtype));
  }

  /** Moves a tensor from another backend to this one and reports it as data. */
  fetch(dataId: DataId): void {
    const known = this.moved.get(dataId);
    if (known === undefined) this.dataIdMap.get(dataId);
    else this.recorder?.data(...known);
  }

  override move(
    dataId: DataId,
    values: backend_util.BackendValues | null,
    shape: number[],
    dtype: DataType,
    refCount: number,
  ): void {
    super.move(dataId, null, shape, dtype, refCount);
    if (values === null || this.inKernel) return;
    this.moved.set(dataId, [dataId, values as HostData, shape, dtype]);
    this.recorder?.data(dataId, values as HostData, shape, dtype);
  }

  override readSync(dataId: DataId): HostData {
    if (this.inKernel) return super.readSync(dataId);
    return this.recorder?.read(dataId) ?? this.moved.get(dataId)?.[1] ?? super.readSync(dataId);
  }

  override read(dataId: DataId): Promise<HostData> {
    return Promise.resolve(this.readSync(dataId));
  }

  reportKernel(name: string, inputs: KernelInputs, attrs: KernelAttrs): TensorInfo | TensorInfo[] {
    if (this.recorder === undefined) throw new Error('no capture is in progress');
    return this.recorder.kernel(name, inputs, attrs);
  }
}

const captureName = 'hayate-capture';
const stockName = 'hayate-stock';
let backends: Promise<{ capture: CaptureBackend; stock: ShapeBackend }> | undefined;

/**
 * Returns two shape-only backends, registered once per process. `capture` reports to a recorder. `stock` counts the
 * bytes that stock TensorFlow.js would need to train on its WASM backend.
 */
export function shapeBackends(): Promise<{ capture: CaptureBackend; stock: ShapeBackend }> {
  backends ??= register();
  return backends;
}

async function register(): Promise<{ capture: CaptureBackend; stock: ShapeBackend }> {
  await loadWasmModule();
  const capture = new CaptureBackend();
  const stock = new ShapeBackend();
  registerBackend(captureName, () => capture);
  registerBackend(stockName, () => stock);
  const names = new Set([...getKernelsForBackend('wasm').map((kernel) => kernel.kernelName), ...customWasmKernels]);
  for (const kernelName of [...names, ...attentionShapes.keys()]) {
    registerKernel({
      kernelName,
      backendName: captureName,
      kernelFunc: ({ inputs, attrs }) => capture.reportKernel(kernelName, named(inputs), attrs ?? {}),
    });
    registerKernel({
      kernelName,
      backendName: stockName,
      kernelFunc: ({ inputs, attrs }) => {
        const run = () => runKernel(shapeDevice(stock), kernelName, named(inputs), attrs ?? {});
        return dryRun(run);
      },
    });
  }
  useBackend('cpu');
  return { capture, stock };
}

/** Some kernels take an array instead of named inputs. This gives the array the name `tensors`. */
function named(inputs: unknown): KernelInputs {
  return Array.isArray(inputs) ? { tensors: inputs as TensorInfo[] } : (inputs as KernelInputs);
}

/** Runs `body` on the backend `stock` of {@link shapeBackends}. */
export function onStockBackend<T>(body: () => T): T {
  useBackend(stockName);
  try {
    return body();
  } finally {
    useBackend('cpu');
  }
}

/**
 * Switches backends. setBackend returns a promise, but is synchronous for these three. Do not use it for wasm:
 * TensorFlow.js would rebind the wasm kernels without the wrappers from wasm-module.ts.
 */
function useBackend(name: 'cpu' | typeof captureName | typeof stockName): void {
  void setBackend(name);
}
