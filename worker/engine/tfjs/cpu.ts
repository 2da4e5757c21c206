import { MathBackendCPU } from '@tensorflow/tfjs-backend-cpu';
import type { DataId, DataType, TensorInfo } from '@tensorflow/tfjs-core';
import { ByteMeter } from '../byte-meter.ts';
import { bytesOf, type DType, type HostData, ofType } from '../tensor.ts';
import { Device } from './device.ts';

class MeteredCpu extends MathBackendCPU {
  readonly meter = new ByteMeter();

  override write(values: never, shape: number[], dtype: DataType): DataId {
    const dataId = super.write(values, shape, dtype);
    this.meter.track(dataId, bytesOf({ shape, dtype }));
    return dataId;
  }

  override disposeData(dataId: DataId, force = false): boolean {
    const gone = super.disposeData(dataId, force);
    if (gone) this.meter.untrack(dataId);
    return gone;
  }
}

/** TensorFlow.js's pure JavaScript backend. Tests use it as a reference; it is too slow for training. */
export class CpuDevice extends Device {
  readonly name = 'cpu';
  readonly backend = new MeteredCpu();
  readonly meter = this.backend.meter;

  view({ dataId, dtype }: TensorInfo): HostData {
    const data = this.backend.data.get(dataId);
    // Some TensorFlow.js kernels store plain arrays, so convert those to typed arrays.
    if (!ArrayBuffer.isView(data.values)) data.values = ofType(data.values as never, dtype as DType);
    return data.values;
  }

  withScratch<T>(body: (device: Device) => T): T {
    return body(new CpuDevice());
  }
}
