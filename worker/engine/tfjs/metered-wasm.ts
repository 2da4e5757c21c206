import { BackendWasm } from '@tensorflow/tfjs-backend-wasm';
import type { backend_util, DataId, DataType, TensorInfo } from '@tensorflow/tfjs-core';
import { ByteMeter } from '../byte-meter.ts';
import type { HostData } from '../tensor.ts';
import { bytesPerElement, elementsOf } from '../tensor.ts';

type WasmModule = BackendWasm['wasm'];

interface Buffer {
  id: number;
  memoryOffset: number;
  shape: number[];
  dtype: DataType;
  refCount: number;
}

/** Next tensor id in the WASM module. Global because all backends in a process share the module. */
let nextId = 1;

/** TensorFlow.js's WASM backend with byte accounting for every buffer, including kernel temporaries. */
export class MeteredWasm extends BackendWasm {
  readonly meter = new ByteMeter();
  private readonly counted = new Map<DataId, number>();

  constructor(wasm: WasmModule) {
    super(wasm);
    Object.defineProperty(this, 'dataIdNextNumber', {
      get: () => nextId,
      set: (id: number) => {
        nextId = id;
      },
    });
  }

  override move(
    dataId: DataId,
    values: backend_util.BackendValues | null,
    shape: number[],
    dtype: DataType,
    refCount: number,
  ): void {
    super.move(dataId, null, shape, dtype, refCount);
    const bytes = elementsOf(shape) * bytesPerElement(dtype);
    const { memoryOffset } = this.bufferOf({ dataId });
    if (memoryOffset === 0 && bytes > 0) {
      // malloc failed. TensorFlow.js would write to the null pointer.
      super.disposeData(dataId, true);
      throw new RangeError(`allocation failed: ${bytes} bytes beside ${this.meter.live} in WebAssembly's memory`);
    }
    if (values !== null) {
      const { buffer, byteOffset } = values as HostData;
      const { HEAPU8: heap } = this.wasm as unknown as { HEAPU8: Uint8Array };
      heap.set(new Uint8Array(buffer, byteOffset, bytes), memoryOffset);
    }
    this.counted.set(dataId, bytes);
    this.meter.allocate(bytes);
  }

  override disposeData(dataId: DataId, force = false): boolean {
    const gone = super.disposeData(dataId, force);
    const bytes = this.counted.get(dataId);
    if (gone && bytes !== undefined) {
      this.counted.delete(dataId);
      this.meter.release(bytes);
    }
    return gone;
  }

  /** Offset in the WASM heap. */
  addressOf(info: TensorInfo): number {
    return this.bufferOf(info).memoryOffset;
  }

  /** Assigns a new tensor id, which invalidates XNNPACK's cached copy of the packed weights. */
  renew(info: TensorInfo): void {
    const buffer = this.bufferOf(info);
    this.wasm.tfjs.disposeData(buffer.id);
    buffer.id = nextId++;
    this.wasm.tfjs.registerTensor(buffer.id, elementsOf(buffer.shape), buffer.memoryOffset);
  }

  /** Whether the last two dimensions match those that the buffer was allocated with. */
  hasAllocatedShape(info: TensorInfo): boolean {
    return this.bufferOf(info).shape.slice(-2).join() === info.shape.slice(-2).join();
  }

  /** See `Device.withSlice`. */
  withSlice<T>(info: TensorInfo, start: number, shape: readonly number[], body: (part: TensorInfo) => T): T {
    const offset = this.bufferOf(info).memoryOffset + start * bytesPerElement(info.dtype);
    const part = this.makeOutput([...shape], info.dtype, offset);
    try {
      return body(part);
    } finally {
      this.wasm.tfjs.disposeData(this.bufferOf(part).id);
      (this as unknown as { dataIdMap: Map<DataId, Buffer> }).dataIdMap.delete(part.dataId);
    }
  }

  private bufferOf(info: Pick<TensorInfo, 'dataId'>): Buffer {
    return (this as unknown as { dataIdMap: Map<DataId, Buffer> }).dataIdMap.get(info.dataId) as Buffer;
  }
}
