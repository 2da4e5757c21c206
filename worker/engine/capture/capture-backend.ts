import * as tf from '@tensorflow/tfjs-core';
import type { KernelAttrs } from '../kernel-call.ts';
import type { HostData } from '../tensor.ts';
import type { Inputs, KernelInputs, KernelOutputs, Kernels } from '../tfjs/device.ts';
import { customKernels, runKernel } from '../tfjs/kernels/table.ts';
import { type Allocation, ShapeBackend } from '../tfjs/metered-wasm.ts';
import { loadWasmModule, WasmDevice } from '../tfjs/wasm.ts';

import '@tensorflow/tfjs-backend-cpu';

/** Observes a program that runs on a {@link CaptureBackend}. */
export interface Recorder {
  /** Called when a tensor is created from data: a weight or a constant. */
  data(dataId: tf.DataId, values: HostData, shape: readonly number[], dtype: tf.DataType): void;
  kernel(name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs;
  read(dataId: tf.DataId): HostData;
}

/** Shape-only versions of the fused attention kernels, which WASM lacks. */
const shapeKernels: Kernels = {
  Attention: (device, { q }: Inputs<'q'>) => {
    const [batchSize, queries, heads] = q.shape as [number, number, number];
    return [device.allocate(q.shape), device.allocate([batchSize, heads, queries])];
  },
  AttentionGrad: (device, { q, k, v, sinks }: Inputs<'q' | 'k' | 'v'> & Partial<Inputs<'sinks'>>) =>
    [q, k, v, ...(sinks ? [sinks] : [])].map(({ shape }) => device.allocate(shape)),
};

/** A TensorFlow.js backend that reports kernel calls to a {@link Recorder} instead of executing them. */
export class CaptureBackend extends ShapeBackend {
  readonly #device = new WasmDevice(this);
  /**
   * The values of the tensors that were moved to this backend from other backends. The values are kept, because a later
   * call of `record` may use the same tensors.
   */
  readonly #moved = new WeakMap<tf.DataId, Parameters<Recorder['data']>>();
  #recorder: Recorder | undefined;
  #inKernel = false;

  record<T>(recorder: Recorder, body: () => T): T {
    this.#recorder = recorder;
    // `setBackend` need not be awaited, because it switches to both of these backends synchronously.
    void tf.setBackend('hayate-capture');
    try {
      return body();
    } finally {
      void tf.setBackend('cpu');
      this.#recorder = undefined;
    }
  }

  /** Returns a kernel's output tensors with the correct shapes, but without computing their values. */
  shapesOf(name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs {
    this.#inKernel = true;
    try {
      const outputs = shapeKernels[name]?.(this.#device, inputs as never, attrs as never);
      return outputs ?? runKernel(this.#device, name, inputs, attrs);
    } finally {
      this.#inKernel = false;
    }
  }

  /** Moves a tensor from another backend to this backend, and passes its values to {@link Recorder.data}. */
  fetch(dataId: tf.DataId): void {
    const known = this.#moved.get(dataId);
    if (known === undefined) this.dataIdMap.get(dataId);
    else this.#recorder?.data(...known);
  }

  override move(...allocation: Allocation): void {
    super.move(...allocation);
    const [dataId, values, shape, dtype] = allocation;
    if (values === null || this.#inKernel) return;
    this.#moved.set(dataId, [dataId, values as HostData, shape, dtype]);
    this.#recorder?.data(dataId, values as HostData, shape, dtype);
  }

  override readSync(dataId: tf.DataId): HostData {
    if (this.#inKernel) return super.readSync(dataId);
    return this.#recorder?.read(dataId) ?? this.#moved.get(dataId)?.[1] ?? super.readSync(dataId);
  }

  override read(dataId: tf.DataId): Promise<HostData> {
    return Promise.resolve(this.readSync(dataId));
  }

  reportKernel(name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs {
    if (this.#recorder === undefined) throw new Error('no capture is in progress');
    return this.#recorder.kernel(name, inputs, attrs);
  }
}

let registered: Promise<CaptureBackend> | undefined;

/** Returns the backend that traces programs, and registers it once per process. */
export function captureBackend(): Promise<CaptureBackend> {
  registered ??= loadWasmModule().then(() => {
    const capture = new CaptureBackend();
    registerWasmLike('hayate-capture', capture, (...call) => capture.reportKernel(...call));
    void tf.setBackend('cpu');
    return capture;
  });
  return registered;
}

/** Registers a TensorFlow.js backend that has all WASM kernels and the attention kernels. Each kernel calls `run`. */
export function registerWasmLike(backendName: string, backend: tf.KernelBackend, run: Recorder['kernel']): void {
  tf.registerBackend(backendName, () => backend);
  const stock = tf.getKernelsForBackend('wasm').map(({ kernelName }) => kernelName);
  for (const kernelName of new Set([...stock, ...Object.keys({ ...customKernels.wasm, ...shapeKernels })])) {
    // Some kernels take an array instead of named inputs.
    const kernelFunc: tf.KernelFunc = ({ inputs, attrs }) =>
      run(kernelName, Array.isArray(inputs) ? { tensors: inputs } : inputs, attrs ?? {});
    tf.registerKernel({ kernelName, backendName, kernelFunc });
  }
}
