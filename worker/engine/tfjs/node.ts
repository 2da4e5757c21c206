import { engine, type KernelBackend, reshape, type TensorInfo } from '@tensorflow/tfjs-core';
import { ByteMeter } from '../byte-meter.ts';
import { type Engine, EngineError, type EngineSettings } from '../engine.ts';
import { elementsOf, type HostData } from '../tensor.ts';
import type { Device, KernelInputs } from './device.ts';
import { KernelEngine } from './kernel-engine.ts';
import { nodeBackend, onNodeBackend } from './node-package.ts';
import { NodeTensors } from './node-tensors.ts';

/** The subset of the tfjs-node backend used here. */
interface NodeBackend extends KernelBackend {
  isUsingGpuDevice: boolean;
  tensorMap: unknown;
  binding: { deleteTensor(id: number): void };
}

/**
 * Opens an engine on an existing tfjs-node installation. Custom kernels run in JavaScript here, so `xla` is faster.
 * All engines in a process share one backend and byte counter.
 * @throws EngineError `engineMissing` if the package is not installed, or does not find the requested GPU.
 */
export async function openNodeEngine(requested: EngineSettings['device']): Promise<Engine> {
  const backend = nodeBackend(requested) as NodeBackend;
  if (requested === 'gpu' && !backend.isUsingGpuDevice) {
    throw new EngineError(
      'engineMissing',
      '@tensorflow/tfjs-node-gpu found no usable GPU; install the CUDA 11 and cuDNN 8 libraries that it needs, or unset HAYATE_ENGINE',
    );
  }
  const known = backend.tensorMap;
  const tensors = known instanceof NodeTensors ? known : new NodeTensors(backend);
  backend.tensorMap = tensors;
  const device = nodeDevice(backend, tensors);
  const measure = (body: (on: Device) => void) => {
    const meter = new ByteMeter();
    tensors.withMeter(() => body(device), meter);
    for (const dataId of tensors.of(meter)) backend.disposeData(dataId, true);
  };
  return new KernelEngine(device, measure, () => performance.now());
}

function nodeDevice(backend: NodeBackend, tensors: NodeTensors): Device {
  const allocate: Device['allocate'] = (shape, dtype, values) => {
    const dataId = backend.write(values?.slice() ?? zeros(elementsOf(shape), dtype), [...shape], dtype);
    return { dataId, shape: [...shape], dtype };
  };
  return {
    name: 'node',
    backend,
    get meter() {
      return tensors.meter;
    },
    computes: true,
    allocate,
    view: (info) => onHost(backend, tensors, info),
    addressOf: () => undefined,
    retain: (info) => backend.incRef(info.dataId),
    release: (info) => void backend.disposeData(info.dataId),
    withSlice: () => {
      throw new TypeError('tensor slices are only supported by the wasm engine');
    },
    withMatmulOperand: (info, body) => body(info),
    invalidate: () => undefined,
    adaptInputs: (inputs, kernel) => onNodeBackend(backend, () => adaptInputs(backend, tensors, inputs, kernel)),
  };
}

/**
 * Calls a tfjs-node kernel. These take Tensor objects but use the shape stored in TensorFlow, so aliases with a
 * different shape are reshaped first.
 */
function adaptInputs<T>(
  backend: NodeBackend,
  tensors: NodeTensors,
  inputs: KernelInputs,
  kernel: (inputs: KernelInputs) => T,
): T {
  const temporary: TensorInfo[] = [];
  const tensorOf = (info: TensorInfo): TensorInfo => {
    const tensor = engine().makeTensorFromTensorInfo(info);
    if (tensors.get(info.dataId).shape.join() === info.shape.join()) return tensor;
    const reshaped = tensors.withMeter(() => reshape(tensor, info.shape));
    temporary.push(reshaped);
    return reshaped;
  };
  const given = Object.entries(inputs).map(([name, input]) => [
    name,
    Array.isArray(input) ? input.map(tensorOf) : input && tensorOf(input as TensorInfo),
  ]);
  try {
    return kernel(Object.fromEntries(given) as KernelInputs);
  } finally {
    for (const { dataId } of temporary) backend.disposeData(dataId);
  }
}

/** Moves a tensor to the host, where it can be written. The next op that needs it copies it back. */
function onHost(backend: NodeBackend, tensors: NodeTensors, { dataId }: TensorInfo): HostData {
  const tensor = tensors.get(dataId);
  if (tensor.values === null) {
    tensor.values = backend.readSync(dataId) as HostData;
    backend.binding.deleteTensor(tensor.id);
    tensor.id = -1;
  }
  return tensor.values;
}

function zeros(length: number, dtype: string): HostData {
  if (dtype === 'int32') return new Int32Array(length);
  return dtype === 'bool' ? new Uint8Array(length) : new Float32Array(length);
}
