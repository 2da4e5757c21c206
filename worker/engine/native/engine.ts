import type { AddressRange } from '../diagnostics.ts';
import { type Engine, EngineError } from '../engine.ts';
import { ofType } from '../host-data.ts';
import type { Addon, Context } from '../install/addon-api.ts';
import { type KernelCall, mapInputs } from '../kernel-call.ts';
import type { DType, Handle, HostData } from '../tensor.ts';
import { elementsOf } from '../tensor.ts';
import type { Transfer } from '../transfers.ts';
import { fillUniform, type Uniform } from '../uniform.ts';
import type { OptimizerStep, ReducedGradient } from '../updates.ts';
import { attempt } from './errors.ts';
import type { Kernel, KernelInputs } from './kernel.ts';
import { kernels } from './kernels/table.ts';
import { Ops, type Tensor } from './ops.ts';
import { UpdateRequest } from './update-request.ts';
import { uploadUint8 } from './upload-uint8.ts';

const average = { kind: 'average' } as const;

/** An {@link Engine} backed by libtensorflow. Each kernel maps to TensorFlow ops or to a custom kernel in the addon. */
export class NativeEngine implements Engine {
  readonly name = 'native';
  private readonly addon: Addon;
  private readonly context: Context;
  private readonly forwarding: ReadonlySet<string>;
  private readonly ops: Ops;
  private readonly request = new UpdateRequest();
  private marksMs: number[] = [];

  /** @param forwarding ops that may reuse an input's buffer; see in-place.ts */
  constructor(addon: Addon, context: Context, forwarding: ReadonlySet<string>) {
    this.addon = addon;
    this.context = context;
    this.forwarding = forwarding;
    this.ops = new Ops({ addon, context }, forwarding);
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
    attempt('send', () => this.addon.send(this.context, idOf(handle), first, target));
    return 0;
  }

  update(
    variable: Handle,
    slots: readonly Handle[],
    reduced: ReducedGradient,
    scale: number,
    step: OptimizerStep,
    first = 0,
  ): boolean {
    return attempt('update', () => {
      const host = this.request.set(variable, slots, reduced, scale, step, first);
      return this.addon.update(this.context, this.request.numbers, host);
    });
  }

  average(variable: Handle, reduced: ReducedGradient, scale: number, first = 0): boolean {
    return attempt('average', () => {
      const host = this.request.set(variable, [], reduced, scale, average, first);
      return this.addon.update(this.context, this.request.numbers, host);
    });
  }

  deviceMemory(): undefined {
    return undefined;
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
  }

  mark(): number {
    return this.marksMs.push(performance.now()) - 1;
  }

  between(from: number, to: number): number {
    const [start, end] = [this.marksMs[from], this.marksMs[to]];
    if (start === undefined || end === undefined) throw new EngineError('kernelFailed', 'unknown timing mark');
    return end - start;
  }

  clearMarks(): void {
    this.marksMs = [];
  }

  runBytes(node: KernelCall, shapes: (id: number) => { shape: readonly number[]; dtype: DType }): number {
    const counting = new Ops(undefined, this.forwarding);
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
