import type { DeviceAllReduce } from '../device-all-reduce.ts';
import type { AddressRange, DeviceMemory } from '../diagnostics.ts';
import { type Engine, EngineError, type EngineSettings } from '../engine.ts';
import { ofType } from '../host-data.ts';
import type { Addon, Context } from '../install/addon-api.ts';
import { type KernelCall, mapInputs } from '../kernel-call.ts';
import type { DType, Handle, HostData } from '../tensor.ts';
import { elementsOf } from '../tensor.ts';
import type { Transfer, Transfers } from '../transfers.ts';
import { fillUniform, type Uniform } from '../uniform.ts';
import type { OptimizerStep, ReducedGradient } from '../updates.ts';
import type { CustomOp } from './custom-ops.ts';
import { attempt } from './errors.ts';
import type { ImageFormat } from './formats.ts';
import { NcclAllReduce } from './gpu/all-reduce.ts';
import { GpuTransfers } from './gpu/transfers.ts';
import type { Kernel, KernelInputs } from './kernel.ts';
import { kernels } from './kernels/table.ts';
import { Ops, type Tensor } from './ops.ts';
import { UpdateRequest } from './update-request.ts';
import { uploadUint8 } from './upload-uint8.ts';

const average = { kind: 'average' } as const;

/** An {@link Engine} backed by libtensorflow. Each kernel maps to TensorFlow ops or to a custom kernel in the addon. */
export class NativeEngine implements Engine {
  readonly name = 'native';
  readonly transfers: Transfers | undefined;
  readonly allReduce: DeviceAllReduce | undefined;
  private readonly addon: Addon;
  private readonly context: Context;
  private readonly forwarding: ReadonlySet<string>;
  private readonly ops: Ops;
  private readonly request = new UpdateRequest();

  private readonly device: EngineSettings['device'];

  /**
   * @param forwarding ops that may reuse an input's buffer; see in-place.ts
   * @param custom see custom-ops.ts
   */
  constructor(
    addon: Addon,
    context: Context,
    forwarding: ReadonlySet<string>,
    device: EngineSettings['device'] = 'cpu',
    _imageFormats: readonly ImageFormat[] = [],
    deterministic = false,
    custom: ReadonlySet<CustomOp> = new Set(),
  ) {
    this.device = device;
    this.addon = addon;
    this.context = context;
    this.forwarding = forwarding;
    this.ops = new Ops({ addon, context }, forwarding, device, deterministic, custom);
    if (device === 'cpu') return;
    this.transfers = new GpuTransfers(addon, context);
    this.allReduce = new NcclAllReduce(addon, context, this.ops);
  }

  upload(data: HostData, shape: readonly number[], dtype: DType): Handle {
    if (data.length !== elementsOf(shape)) {
      const expected = `a tensor of shape [${shape.join(', ')}]`;
      throw new EngineError('kernelFailed', `${data.length} elements do not match ${expected}`);
    }
    if (data instanceof Uint8Array && dtype === 'float32') return uploadUint8(this.ops, data, [...shape]);
    return this.ops.upload(ofType(data, dtype), { shape: [...shape], dtype });
  }

  uniform(shape: readonly number[], uniform: Uniform): Handle {
    if (this.device === 'gpu') return this.ops.uniform([...shape], uniform);
    const numbers = new Float32Array(elementsOf(shape));
    fillUniform(uniform, numbers);
    return this.upload(numbers, shape, 'float32');
  }

  run(node: KernelCall, inputs: Readonly<Record<string, Handle | readonly Handle[]>>): Handle[] {
    return runKernel(this.ops, node, inputs as KernelInputs);
  }

  free(handle: Handle): void {
    this.ops.release(handle as Tensor);
  }

  read(handle: Handle): HostData {
    const data = emptyOf(handle);
    attempt('read', () => this.addon.read(this.context, idOf(handle), data));
    return data;
  }

  send(handle: Handle, target: Float32Array, first = 0): Transfer {
    return attempt('send', () => this.addon.send(this.context, idOf(handle), first, target));
  }

  empty(elements: number): Handle {
    return this.ops.empty(elements);
  }

  update(
    variable: Handle,
    slots: readonly Handle[],
    reduced: ReducedGradient,
    scale: number,
    step: OptimizerStep,
    tag: number,
    first = 0,
  ): boolean {
    return attempt('update', () => {
      const host = this.request.set(variable, slots, reduced, scale, step, tag, first);
      return this.addon.update(this.context, this.request.numbers, host);
    });
  }

  average(variable: Handle, reduced: ReducedGradient, scale: number, tag: number, first = 0): boolean {
    return attempt('average', () => {
      const host = this.request.set(variable, [], reduced, scale, average, tag, first);
      return this.addon.update(this.context, this.request.numbers, host);
    });
  }

  failedUpdate(): number | undefined {
    return attempt('update', () => this.addon.failed(this.context)) || undefined;
  }

  deviceMemory(): DeviceMemory | undefined {
    if (this.device === 'cpu') return undefined;
    const [inUse, peak, limit, largest, reserved] = attempt('memory', () => this.addon.memory(this.context, false));
    return { inUse, peak, limit, largest, reserved };
  }

  addressRangeOf(handle: Handle): AddressRange {
    return attempt('place', () => {
      const tensor = idOf(handle);
      return { address: this.addon.address(this.context, tensor), bytes: this.addon.bytes(this.context, tensor) };
    });
  }

  liveBytes(): number {
    return this.ops.meter.live;
  }

  peakBytes(): number {
    return this.ops.meter.peak;
  }

  resetPeak(): void {
    this.ops.meter.peak = this.ops.meter.live;
    if (this.device === 'gpu') attempt('memory', () => this.addon.memory(this.context, true));
  }

  mark(): number {
    return attempt('mark', () => this.addon.mark(this.context));
  }

  between(from: number, to: number): number {
    return attempt('between', () => this.addon.between(this.context, from, to));
  }

  clearMarks(): void {
    attempt('clearMarks', () => this.addon.clearMarks(this.context));
  }

  runBytes(node: KernelCall, shapes: (id: number) => { shape: readonly number[]; dtype: DType }): number {
    const counting = new Ops(undefined, this.forwarding, this.device, this.ops.deterministic, this.ops.customOps);
    const allocated = new Map<number, Tensor>();
    const tensorOf = (id: number): Tensor => {
      const { shape, dtype } = shapes(id);
      const tensor = allocated.get(id) ?? counting.upload(new Float32Array(), { shape, dtype });
      allocated.set(id, tensor);
      return tensor;
    };
    const inputs = mapInputs(node, tensorOf);
    const before = counting.meter.live;
    counting.meter.peak = before;
    runKernel(counting, node, inputs);
    return counting.meter.peak - before;
  }

  dispose(): void {
    this.allReduce?.close();
    this.addon.destroyContext(this.context);
  }
}

function runKernel(ops: Ops, node: KernelCall, inputs: KernelInputs): Tensor[] {
  const kernel: Kernel | undefined = kernels.get(node.kernel);
  if (kernel === undefined) {
    throw new EngineError(
      'kernelMissing',
      `the native engine has no ${node.kernel}; write the model without it, or set HAYATE_ENGINE=wasm`,
    );
  }
  return attempt(node.kernel, () => ops.kernel(() => [kernel(ops, inputs, node.attrs)].flat()));
}

function idOf(handle: Handle): number {
  return (handle as Tensor).ref;
}

function emptyOf({ shape, dtype }: Handle): HostData {
  const length = elementsOf(shape);
  if (dtype === 'int32') return new Int32Array(length);
  return dtype === 'bool' ? new Uint8Array(length) : new Float32Array(length);
}
