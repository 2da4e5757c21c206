import { type DataId, DataStorage, engine, type KernelBackend } from '@tensorflow/tfjs-core';
import { ByteMeter } from '../byte-meter.ts';
import { bytesPerElement, elementsOf, type HostData } from '../tensor.ts';

/** tfjs-node's record of a tensor. The data is either in `values` on the host, or in TensorFlow under `id`. */
export interface NodeTensor {
  shape: number[];
  /** A TF_DataType value. */
  dtype: number;
  values: HostData | null;
  id: number;
  refCount: number;
}

const typeNames: Readonly<Record<number, string>> = { 10: 'bool' };

/** Replaces the backend's tensor map to add byte accounting. */
export class NodeTensors extends DataStorage<NodeTensor> {
  meter = new ByteMeter();
  readonly #held = new Map<DataId, { meter: ByteMeter; bytes: number }>();

  constructor(backend: KernelBackend) {
    super(backend, engine());
  }

  override set(dataId: DataId, tensor: NodeTensor): void {
    super.set(dataId, tensor);
    const bytes = elementsOf(tensor.shape) * bytesPerElement(typeNames[tensor.dtype] ?? '');
    this.#held.set(dataId, { meter: this.meter, bytes });
    this.meter.allocate(bytes);
  }

  override delete(dataId: DataId): boolean {
    const held = this.#held.get(dataId);
    held?.meter.release(held.bytes);
    this.#held.delete(dataId);
    return super.delete(dataId);
  }

  /** Runs `body` and counts its allocations on a separate meter. */
  withMeter<T>(body: () => T, own = new ByteMeter()): T {
    const { meter } = this;
    this.meter = own;
    try {
      return body();
    } finally {
      this.meter = meter;
    }
  }

  /** Tensors that this meter counts. */
  of(meter: ByteMeter): DataId[] {
    return [...this.#held].flatMap(([dataId, held]) => (held.meter === meter ? [dataId] : []));
  }
}
