import type { BackendWasm } from '@tensorflow/tfjs-backend-wasm';
import type { backend_util, DataId, DataType, TensorInfo } from '@tensorflow/tfjs-core';
import type { HostData } from '../tensor.ts';
import { elementsOf } from '../tensor.ts';
import type { Device } from './device.ts';
import { MeteredWasm } from './metered-wasm.ts';

/** A stub WASM module. Every allocation returns the same dummy address. */
function emptyModule(): BackendWasm['wasm'] {
  const nothing = () => undefined;
  return {
    _malloc: () => 64,
    _free: nothing,
    HEAPU8: { set: nothing },
    tfjs: {
      init: nothing,
      initWithThreadsCount: nothing,
      getThreadsCount: () => 1,
      registerTensor: nothing,
      disposeData: nothing,
      dispose: nothing,
    },
  } as unknown as BackendWasm['wasm'];
}

const withoutWrites = {
  set() {},
  fill() {},
  subarray() {
    return this;
  },
};

/** A WASM backend that tracks shapes and bytes but stores no data. Run its kernels inside `dryRun`. */
export class ShapeBackend extends MeteredWasm {
  private zeros = new ArrayBuffer(0);
  private scratch = new ArrayBuffer(0);

  constructor() {
    super(emptyModule());
  }

  override move(
    dataId: DataId,
    _values: backend_util.BackendValues | null,
    shape: number[],
    dtype: DataType,
    refCount: number,
  ): void {
    super.move(dataId, null, shape, dtype, refCount);
  }

  /** Returns zeros. Some kernels read indices to check that they are in range. */
  override readSync(dataId: DataId): HostData {
    const { shape, dtype } = (this as unknown as { dataIdMap: Map<DataId, TensorInfo> }).dataIdMap.get(
      dataId,
    ) as TensorInfo;
    if (this.zeros.byteLength < elementsOf(shape) * 4) this.zeros = new ArrayBuffer(elementsOf(shape) * 4);
    return typed(this.zeros, shape, dtype);
  }

  override typedArrayFromHeap({ shape, dtype }: TensorInfo): HostData {
    if (this.scratch.byteLength < elementsOf(shape) * 4) this.scratch = new ArrayBuffer(elementsOf(shape) * 4);
    // Concat, Slice and Fill write in JavaScript, which would take seconds for a large model.
    return Object.assign(typed(this.scratch, shape, dtype), withoutWrites);
  }
}

function typed(buffer: ArrayBuffer, shape: readonly number[], dtype: string): HostData {
  const elements = elementsOf(shape);
  if (dtype === 'int32') return new Int32Array(buffer, 0, elements);
  return dtype === 'bool' ? new Uint8Array(buffer, 0, elements) : new Float32Array(buffer, 0, elements);
}

/** A device on which kernels allocate but do not compute. */
export function shapeDevice(backend: ShapeBackend): Device {
  return { ...wasmDevice(backend), computes: false };
}

export function wasmDevice(backend: MeteredWasm): Device {
  return {
    name: 'wasm',
    backend,
    meter: backend.meter,
    computes: true,
    allocate: (shape, dtype, values) => backend.makeOutput([...shape], dtype, undefined, values),
    view: (info) => backend.typedArrayFromHeap(info),
    addressOf: (info) => backend.addressOf(info),
    retain: (info) => backend.incRef(info.dataId),
    release: (info) => void backend.disposeData(info.dataId),
    withSlice: (info, start, shape, body) => backend.withSlice(info, start, shape, body),
    withMatmulOperand: (info, body) =>
      backend.hasAllocatedShape(info) ? body(info) : backend.withSlice(info, 0, info.shape, body),
    invalidate: (info) => backend.renew(info),
  };
}
