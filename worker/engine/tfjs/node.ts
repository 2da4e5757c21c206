import { type DataId, DataStorage, engine, type KernelBackend, reshape, type TensorInfo } from '@tensorflow/tfjs-core';
import { EngineError } from '../../errors/engine-error.ts';
import { ByteMeter } from '../byte-meter.ts';
import { type EngineSettings } from '../engine.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { override } from '../override.ts';
import { bytesOf, type HostData } from '../tensor.ts';
import { Device, type KernelInputs, type KernelOutputs } from './device.ts';
import { activeBackend, nodeBackend, nodeBackendName } from './node-package.ts';

interface NodeBackend extends KernelBackend {
  isUsingGpuDevice: boolean;
  tensorMap: unknown;
  binding: { deleteTensor(id: number): void };
}

/** tfjs-node's record of a tensor. The data is either in `values` on the host, or in TensorFlow under `id`. */
interface NodeTensor {
  shape: number[];
  /** A TF_DataType value. */
  dtype: number;
  values: HostData | null;
  id: number;
}

const tfBool = 10;

/** Replaces the tfjs-node backend's tensor map, in order to count the bytes of live tensors. */
class NodeTensors extends DataStorage<NodeTensor> {
  /** Counts the bytes of new tensors. Each tensor stays with the meter that was current when the tensor was created. */
  meter = new ByteMeter();
  readonly #meters = new WeakMap<DataId, ByteMeter>();

  override set(dataId: DataId, tensor: NodeTensor): void {
    super.set(dataId, tensor);
    this.#meters.set(dataId, this.meter);
    this.meter.track(dataId, bytesOf({ shape: tensor.shape, dtype: tensor.dtype === tfBool ? 'bool' : 'float32' }));
  }

  override delete(dataId: DataId): boolean {
    this.#meters.get(dataId)?.untrack(dataId);
    return super.delete(dataId);
  }
}

/**
 * Runs kernels with the user's own installation of tfjs-node. Custom kernels run in JavaScript here, so the `xla`
 * engine is faster. All instances in a process share one backend and one byte counter.
 */
export class NodeDevice extends Device {
  readonly name = 'node';
  readonly backend: NodeBackend;
  readonly #tensors: NodeTensors;

  /** @throws EngineError `engineMissing` if tfjs-node is not installed, or does not find the requested GPU */
  constructor(requested: EngineSettings['device']) {
    super();
    this.backend = nodeBackend(requested) as NodeBackend;
    if (requested === 'gpu' && !this.backend.isUsingGpuDevice) {
      throw new EngineError(
        'engineMissing',
        '@tensorflow/tfjs-node-gpu found no usable GPU; install the CUDA 11 and cuDNN 8 libraries that it needs, or unset HAYATE_ENGINE',
      );
    }
    const known = this.backend.tensorMap;
    this.#tensors = known instanceof NodeTensors ? known : new NodeTensors(this.backend, engine());
    this.backend.tensorMap = this.#tensors;
  }

  get meter(): ByteMeter {
    return this.#tensors.meter;
  }

  /** Moves a tensor to the host and returns its writable values. The next op copies the values back to TensorFlow. */
  view({ dataId }: TensorInfo): HostData {
    const tensor = this.#tensors.get(dataId);
    if (tensor.values === null) {
      tensor.values = this.backend.readSync(dataId) as HostData;
      this.backend.binding.deleteTensor(tensor.id);
      tensor.id = -1;
    }
    return tensor.values;
  }

  withScratch<T>(body: (device: Device) => T): T {
    using _meter = override(this.#tensors, { meter: new ByteMeter() });
    const result = body(this);
    for (const dataId of this.meter.tracked.keys()) this.backend.disposeData(dataId, true);
    return result;
  }

  /**
   * Runs a tfjs-node kernel. These kernels call TensorFlow.js ops, so the tfjs-node backend is activated first. They
   * also ignore an input's `shape`, and use the shape stored with its data. If the two shapes differ, the input is
   * reshaped.
   */
  override runStock(name: string, inputs: KernelInputs, attrs: KernelAttrs): KernelOutputs {
    using _backend = override(activeBackend(), { backendName: nodeBackendName, backendInstance: this.backend });
    using temporaries = new DisposableStack();
    const tensorOf = (info: TensorInfo): TensorInfo => {
      const tensor = engine().makeTensorFromTensorInfo(info);
      if (this.#tensors.get(info.dataId).shape.join() === info.shape.join()) return tensor;
      using _meter = override(this.#tensors, { meter: new ByteMeter() });
      return temporaries.adopt(reshape(tensor, info.shape), (view) => this.release(view));
    };
    const given = Object.entries(inputs).map(([key, input]) => [
      key,
      Array.isArray(input) ? input.map(tensorOf) : input && tensorOf(input as TensorInfo),
    ]);
    return super.runStock(name, Object.fromEntries(given) as KernelInputs, attrs, nodeBackendName);
  }
}
