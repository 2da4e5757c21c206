import { MathBackendCPU } from '@tensorflow/tfjs-backend-cpu';
import { type DataId, type DataType, env, type TensorInfo } from '@tensorflow/tfjs-core';
import { ByteMeter } from '../byte-meter.ts';
import type { Engine } from '../engine.ts';
import type { DType, HostData } from '../tensor.ts';
import { bytesPerElement, elementsOf } from '../tensor.ts';
import type { Device } from './device.ts';
import { KernelEngine } from './kernel-engine.ts';

/** TensorFlow.js's pure JavaScript backend. Tests use it as a reference; it is too slow for training. */
export async function openCpuEngine(): Promise<Engine> {
  env().set('PROD', true);
  return new KernelEngine(
    cpuDevice(),
    (body) => body(cpuDevice()),
    () => performance.now(),
  );
}

class MeteredCpu extends MathBackendCPU {
  readonly meter = new ByteMeter();
  private readonly counted = new Map<DataId, number>();

  override write(values: never, shape: number[], dtype: DataType): DataId {
    const dataId = super.write(values, shape, dtype);
    const bytes = elementsOf(shape) * bytesPerElement(dtype);
    this.counted.set(dataId, bytes);
    this.meter.allocate(bytes);
    return dataId;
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
}

function cpuDevice(): Device {
  const backend = new MeteredCpu();
  return {
    name: 'cpu',
    backend,
    meter: backend.meter,
    computes: true,
    allocate: (shape, dtype, values) =>
      backend.makeTensorInfo([...shape], dtype, values?.slice() ?? zeros(shape, dtype)),
    view: (info) => contents(backend, info),
    addressOf: () => undefined,
    retain: (info) => backend.incRef(info.dataId),
    release: (info) => void backend.disposeData(info.dataId),
    withSlice: () => {
      throw new TypeError('tensor slices are only supported by the wasm engine');
    },
    withMatmulOperand: (info, body) => body(info),
    invalidate: () => undefined,
  };
}

function contents(backend: MeteredCpu, info: TensorInfo): HostData {
  const data = backend.data.get(info.dataId);
  if (!ArrayBuffer.isView(data.values))
    data.values = typed(data.values as unknown as number[], info.dtype as DType) as never;
  return data.values;
}

function zeros(shape: readonly number[], dtype: DType): HostData {
  return typed(elementsOf(shape), dtype);
}

function typed(from: number | ArrayLike<number>, dtype: DType): HostData {
  if (dtype === 'int32') return new Int32Array(from as number);
  return dtype === 'bool' ? new Uint8Array(from as number) : new Float32Array(from as number);
}
