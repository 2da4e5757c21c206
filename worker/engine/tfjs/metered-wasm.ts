import { BackendWasm } from '@tensorflow/tfjs-backend-wasm';
import type { backend_util, DataId, DataType, TensorInfo } from '@tensorflow/tfjs-core';
import { ByteMeter } from '../byte-meter.ts';
import { bytesOf, type DType, elementsOf, type HostData, hostArrays } from '../tensor.ts';

/** The parameters of {@link BackendWasm.move}. That method allocates every buffer. */
export type Allocation = [
  dataId: DataId,
  values: backend_util.BackendValues | null,
  shape: number[],
  dtype: DataType,
  refCount: number,
];

/** Next tensor id in the WASM module. Global because all backends in a process share the module. */
let nextId = 1;

/** Makes a backend take its tensor ids from the global counter. The ids that it has given out stay reserved. */
export function shareTensorIds(backend: BackendWasm): void {
  nextId = Math.max(nextId, (backend as unknown as { dataIdNextNumber: number }).dataIdNextNumber);
  Object.defineProperty(backend, 'dataIdNextNumber', {
    get: () => nextId,
    set: (id: number) => {
      nextId = id;
    },
  });
}

/** TensorFlow.js's WASM backend with byte accounting for every buffer, including kernel temporaries. */
export class MeteredWasm extends BackendWasm {
  readonly meter = new ByteMeter();

  constructor(wasm: BackendWasm['wasm']) {
    super(wasm);
    shareTensorIds(this);
  }

  override move(...[dataId, values, shape, dtype, refCount]: Allocation): void {
    super.move(dataId, null, shape, dtype, refCount);
    const bytes = bytesOf({ shape, dtype });
    const address = this.getMemoryOffset(dataId);
    if (address === 0 && bytes > 0) {
      // malloc failed. Throw here, because TensorFlow.js would write to the null pointer.
      super.disposeData(dataId, true);
      throw new RangeError(`allocation failed: ${bytes} bytes beside ${this.meter.live} in WebAssembly's memory`);
    }
    if (values !== null) {
      const { buffer, byteOffset } = values as HostData;
      const { HEAPU8: heap } = this.wasm as unknown as { HEAPU8: Uint8Array };
      heap.set(new Uint8Array(buffer, byteOffset, bytes), address);
    }
    this.meter.track(dataId, bytes);
  }

  override disposeData(dataId: DataId, force = false): boolean {
    const gone = super.disposeData(dataId, force);
    if (gone) this.meter.untrack(dataId);
    return gone;
  }

  /** Assigns a new tensor id, which invalidates XNNPACK's cached copy of the packed weights. */
  renew(dataId: DataId): void {
    const buffer = this.dataIdMap.get(dataId);
    this.wasm.tfjs.disposeData(buffer.id);
    buffer.id = nextId++;
    this.wasm.tfjs.registerTensor(buffer.id, elementsOf(buffer.shape), buffer.memoryOffset);
  }
}

const nothing = () => undefined;

/** A stub WASM module. Every allocation returns the same dummy address. */
const emptyModule = {
  _malloc: () => 64,
  _free: nothing,
  tfjs: {
    init: nothing,
    initWithThreadsCount: nothing,
    getThreadsCount: () => 1,
    registerTensor: nothing,
    disposeData: nothing,
    dispose: nothing,
  },
  HEAPU8: { set: nothing },
} as unknown as BackendWasm['wasm'];

const withoutWrites = {
  set: nothing,
  fill: nothing,
  subarray() {
    return this;
  },
};

/** A WASM backend for dry runs of kernels. It tracks shapes and memory use, but stores no data. */
export class ShapeBackend extends MeteredWasm {
  readonly #buffers = { zeros: new ArrayBuffer(0), scratch: new ArrayBuffer(0) };

  constructor() {
    super(emptyModule);
  }

  override move(...[dataId, , ...rest]: Allocation): void {
    super.move(dataId, null, ...rest);
  }

  /**
   * Returns zeros, since this backend stores no data. Some kernels read a tensor of indices to check that the indices
   * are in bounds. Zeros always pass that check.
   */
  override readSync(dataId: DataId): HostData {
    return this.#view('zeros', this.dataIdMap.get(dataId));
  }

  override typedArrayFromHeap(info: TensorInfo): HostData {
    // Return an array whose `set` and `fill` methods do nothing. The kernels Concat, Slice and Fill write their output
    // in JavaScript, and those writes would take seconds for a large model.
    return Object.assign(this.#view('scratch', info), withoutWrites);
  }

  #view(buffer: 'zeros' | 'scratch', { shape, dtype }: Omit<TensorInfo, 'dataId'>): HostData {
    const elements = elementsOf(shape);
    if (this.#buffers[buffer].byteLength < 4 * elements) this.#buffers[buffer] = new ArrayBuffer(4 * elements);
    return new (hostArrays[dtype as DType] ?? Float32Array)(this.#buffers[buffer], 0, elements);
  }
}
