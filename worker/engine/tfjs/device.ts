import { getKernel, type KernelBackend, type NamedAttrMap, type TensorInfo } from '@tensorflow/tfjs-core';
import { EngineError } from '../../errors/engine-error.ts';
import type { ByteMeter } from '../byte-meter.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { type DType, elementsOf, type HostData, hostArrays } from '../tensor.ts';

export type KernelInputs = Readonly<Record<string, TensorInfo | readonly TensorInfo[] | undefined>>;
export type KernelOutputs = TensorInfo | TensorInfo[];

/** A kernel's input tensors by name. */
export type Inputs<Required extends string, Optional extends string = never> = Record<Required, TensorInfo> &
  Partial<Record<Optional, TensorInfo>>;

/**
 * Custom kernels by name. Each declares the types of its own inputs and attributes, and returns new tensors or an
 * alias. It must not modify its inputs, and must release its temporaries.
 */
export type Kernels<On = Device> = Readonly<Record<string, (device: On, inputs: never, attrs: never) => KernelOutputs>>;

/** The custom kernels' interface to a TensorFlow.js backend, with byte accounting and zero-copy buffer access. */
export abstract class Device {
  abstract readonly name: 'wasm' | 'cpu' | 'node';
  abstract readonly backend: KernelBackend;
  abstract readonly meter: ByteMeter;
  /** False in a dry run: kernels allocate as usual, but must not read or write tensor data. */
  readonly computes: boolean = true;
  /** Invalidates the backend's caches for a buffer, if it has any. Call this after writing to the buffer in place. */
  invalidate?(info: TensorInfo): void;

  /** Returns a zero-copy view, valid until the next allocation. */
  abstract view(info: TensorInfo): HostData;

  /** Runs `body` on a throwaway device with its own byte count. Where possible, that device only allocates. */
  abstract withScratch<T>(body: (device: Device) => T): T;

  /** Allocates a buffer, which may be uninitialized unless `values` is given. */
  allocate(shape: readonly number[], dtype: DType = 'float32', values?: HostData): TensorInfo {
    const data = values?.slice() ?? new hostArrays[dtype](elementsOf(shape));
    return { dataId: this.backend.write(data, [...shape], dtype), shape: [...shape], dtype };
  }

  /** Allocates a tensor and, unless this is a dry run, calls `write`, which must set every element and not allocate. */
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

  /** Drops a reference to each buffer, and frees it if that was the last. */
  release(...infos: TensorInfo[]): void {
    for (const { dataId } of infos) this.backend.disposeData(dataId);
  }

  /** Runs TensorFlow.js's own kernel. Throws EngineError `kernelMissing`. */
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
