import { MathBackendCPU } from '@tensorflow/tfjs-backend-cpu';
import { type DataId, type DataType, env, type TensorInfo } from '@tensorflow/tfjs-core';
import { ByteMeter } from '../byte-meter.ts';
import type { EagerEngine } from '../engine.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { bytesOf, type DType, type HostData, ofType } from '../tensor.ts';
import { Device, type KernelInputs, type KernelOutputs } from '../tfjs/device.ts';
import { KernelEngine } from '../tfjs/kernel-engine.ts';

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

/** The engine `node`, with TensorFlow.js's pure JavaScript backend in the place of libtensorflow. */
class CpuDevice extends Device {
  readonly name = 'node';
  readonly backend = new MeteredCpu();
  readonly meter = this.backend.meter;

  view({ dataId, dtype }: TensorInfo): HostData {
    const data = this.backend.data.get(dataId);
    // Some TensorFlow.js kernels store plain arrays, so convert those to typed arrays.
    if (!ArrayBuffer.isView(data.values)) data.values = ofType(data.values as never, dtype as DType);
    return data.values;
  }

  override runStock(name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs {
    return super.runStock(name, inputs, attrs, 'cpu');
  }

  withScratch<T>(body: (device: Device) => T): T {
    return body(new CpuDevice());
  }
}

/** An engine that shares few kernels with WASM and none with XLA. It is too slow for training. */
export function referenceEngine(): EagerEngine {
  env().set('PROD', true);
  return new KernelEngine(new CpuDevice());
}
