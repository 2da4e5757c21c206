import { getKernel, type KernelBackend, type NamedAttrMap, type TensorInfo } from '@tensorflow/tfjs-core';
import { EngineError } from '../../errors/engine-error.ts';
import type { ByteMeter } from '../byte-meter.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { type DType, elementsOf, type HostData, hostArrays } from '../tensor.ts';

export type KernelInputs = Readonly<Record<string, TensorInfo | readonly TensorInfo[] | undefined>>;
export type KernelOutputs = TensorInfo | TensorInfo[];

export type Inputs<Required extends string, Optional extends string = never> = Record<Required, TensorInfo> &
  Partial<Record<Optional, TensorInfo>>;

/**
 * Custom kernels by name. Each kernel declares the types of its inputs and attributes. It returns new tensors or an
 * alias of an input. A kernel must not modify its inputs, and must release its temporary tensors.
 */
export type Kernels<On = Device> = Readonly<Record<string, (device: On, inputs: never, attrs: never) => KernelOutputs>>;

/** Gives custom kernels access to a TensorFlow.js backend. It counts allocated bytes and offers zero-copy views. */
export abstract class Device {
  abstract readonly name: 'wasm' | 'node';
  abstract readonly backend: KernelBackend;
  abstract readonly meter: ByteMeter;
  /** False in a dry run: kernels allocate as usual, but must not read or write tensor data. */
  readonly computes: boolean = true;
  /** Invalidates any data that the backend has cached for a buffer. Call this after writing to the buffer in place. */
  invalidate?(info: TensorInfo): void;

  /** Returns a zero-copy view, valid until the next allocation. */
  abstract view(info: TensorInfo): HostData;

  /** Runs `body` on a temporary device to measure its memory use. The device may skip the actual computation. */
  abstract withScratch<T>(body: (device: Device) => T): T;

  /** Allocates a buffer, which may be uninitialized unless `values` is given. */
  allocate(shape: readonly number[], dtype: DType = 'float32', values?: HostData): TensorInfo {
    const data = values?.slice() ?? new hostArrays[dtype](elementsOf(shape));
    return { dataId: this.backend.write(data, [...shape], dtype), shape: [...shape], dtype };
  }

  /**
   * Allocates a tensor and calls `write` to fill it. `write` must set every element, and must not allocate tensors. In
   * a dry run, the tensor is allocated but `write` is not called.
   */
  compute(shape: readonly number[], write: (target: HostData) => void, dtype = 'float32'): TensorInfo {
    const out = this.allocate(shape, dtype as DType);
    if (this.computes) write(this.view(out));
    return out;
  }

  floats(info: TensorInfo): Float32Array {
    return this.view(info) as Float32Array;
  }

  /** Adds a reference to the buffer. */
  alias(info: TensorInfo, shape: readonly number[] = info.shape): TensorInfo {
    this.backend.incRef(info.dataId);
    return reshaped(info, shape);
  }

  /** Decrements the reference count of each buffer. A buffer is freed when its count reaches zero. */
  release(...infos: TensorInfo[]): void {
    for (const { dataId } of infos) this.backend.disposeData(dataId);
  }

  /** Runs a built-in TensorFlow.js kernel. Throws EngineError `kernelMissing` if the backend lacks the kernel. */
  runStock(name: string, inputs: KernelInputs, attrs: KernelAttrs, backendName: string = this.name): KernelOutputs {
    const stock = getKernel(name, backendName);
    if (stock === undefined)
      throw new EngineError('kernelMissing', `the ${this.name} engine has no ${name}; write the model without it`);
    const passed = (inputs['tensors'] ?? inputs) as never;
    return stock.kernelFunc({ inputs: passed, attrs: attrs as NamedAttrMap, backend: this.backend });
  }
}

/** Returns a view with a different shape, without adding a reference. */
export function reshaped(info: TensorInfo, shape: readonly number[]): TensorInfo {
  return { dataId: info.dataId, shape: [...shape], dtype: info.dtype };
}
