import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { AddressRange } from '../diagnostics.ts';
import { type Engine, EngineError, type EngineName } from '../engine.ts';
import { attempt, ofType } from '../host-data.ts';
import { type KernelCall, mapInputs } from '../kernel-call.ts';
import type { DType, Handle, HostData } from '../tensor.ts';
import { bytesPerElement, elementsOf } from '../tensor.ts';
import type { Transfer } from '../transfers.ts';
import { fillUniform, type Uniform } from '../uniform.ts';
import type { OptimizerStep, ReducedGradient } from '../updates.ts';
import { type Device, floats } from './device.ts';
import { runKernel } from './kernel-table.ts';
import { Norms } from './norms.ts';
import { applyMean, applyUpdate } from './optimizer.ts';

type Inputs = Readonly<Record<string, Handle | readonly Handle[]>>;

/**
 * An {@link Engine} that calls the kernels of a TensorFlow.js backend directly, without Tensor objects, `tidy` or a
 * tape.
 */
export class KernelEngine implements Engine {
  readonly name: EngineName;
  private readonly device: Device;
  private readonly measure: (body: (device: Device) => void) => void;
  private readonly clock: () => number;
  private marks: number[] = [];
  private readonly norms = new Norms();

  /**
   * @param measure runs `body` on a scratch device for {@link runBytes}, as a dry run if possible
   * @param clock monotonic milliseconds
   */
  constructor(device: Device, measure: (body: (device: Device) => void) => void, clock: () => number) {
    this.name = device.name;
    this.device = device;
    this.measure = measure;
    this.clock = clock;
  }

  upload(data: HostData, shape: readonly number[], dtype: DType): Handle {
    if (data.length !== elementsOf(shape)) {
      throw new EngineError(
        'kernelFailed',
        `${data.length} elements do not match a tensor of shape [${shape.join(', ')}]`,
      );
    }
    return attempt('upload', () => handleOf(this.device.allocate(shape, dtype, ofType(data, dtype))));
  }

  uniform(shape: readonly number[], uniform: Uniform): Handle {
    const handle = attempt('uniform', () => handleOf(this.device.allocate(shape, 'float32')));
    fillUniform(uniform, floats(this.device, infoOf(handle)));
    return handle;
  }

  run(node: KernelCall, inputs: Inputs): Handle[] {
    return attempt(node.kernel, () =>
      [runKernel(this.device, node.kernel, infosOf(inputs), node.attrs)].flat().map(handleOf),
    );
  }

  free(handle: Handle): void {
    this.device.release(infoOf(handle));
  }

  read(handle: Handle): HostData {
    return this.device.view(infoOf(handle)).slice();
  }

  send(handle: Handle, target: Float32Array, first = 0): Transfer {
    checkSliceBounds(handle, first, target.length);
    target.set(this.partOf(handle, first, target.length));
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
    const numbers = this.numbersOf(reduced);
    const views = slots.map((slot) => this.partOf(slot, first, numbers.length));
    const target = this.partOf(variable, first, numbers.length);
    const finite = applyUpdate(target, views, numbers, scale, step, this.norms);
    this.device.invalidate(infoOf(variable));
    return finite;
  }

  average(variable: Handle, reduced: ReducedGradient, scale: number, first = 0): boolean {
    const numbers = this.numbersOf(reduced);
    const finite = applyMean(this.partOf(variable, first, numbers.length), numbers, scale);
    this.device.invalidate(infoOf(variable));
    return finite;
  }

  deviceMemory(): undefined {
    return undefined;
  }

  addressRangeOf(handle: Handle): AddressRange | undefined {
    const address = this.device.addressOf(infoOf(handle));
    return address === undefined
      ? undefined
      : { address, bytes: elementsOf(handle.shape) * bytesPerElement(handle.dtype) };
  }

  liveBytes(): number {
    return this.device.meter.live;
  }

  peakBytes(): number {
    return this.device.meter.peak;
  }

  resetPeak(): void {
    this.device.meter.peak = this.device.meter.live;
  }

  mark(): number {
    return this.marks.push(this.clock()) - 1;
  }

  between(from: number, to: number): number {
    const [start, end] = [this.marks[from], this.marks[to]];
    if (start === undefined || end === undefined) throw new EngineError('kernelFailed', 'unknown timing mark');
    return end - start;
  }

  clearMarks(): void {
    this.marks = [];
  }

  runBytes(node: KernelCall, shapes: (id: number) => { shape: readonly number[]; dtype: DType }): number {
    let bytes = 0;
    this.measure((device) => {
      const allocated = new Map<number, TensorInfo>();
      const infoFor = (id: number): TensorInfo => {
        const known = allocated.get(id);
        if (known !== undefined) return known;
        const { shape, dtype } = shapes(id);
        const info = device.allocate(shape, dtype);
        allocated.set(id, info);
        return info;
      };
      const inputs = mapInputs(node, infoFor);
      const before = device.meter.live;
      device.meter.peak = before;
      attempt(node.kernel, () => runKernel(device, node.kernel, inputs, node.attrs));
      bytes = device.meter.peak - before;
    });
    return bytes;
  }

  private numbersOf(reduced: ReducedGradient): Float32Array {
    return reduced instanceof Float32Array ? reduced : floats(this.device, infoOf(reduced));
  }

  private partOf(handle: Handle, first: number, length: number): Float32Array {
    return floats(this.device, infoOf(handle)).subarray(first, first + length);
  }

  dispose(): void {
    // Nothing to release: buffers are freed with their last handle, and the backend is shared by the process.
  }
}

function handleOf(info: TensorInfo): Handle {
  return { buffer: info.dataId, shape: info.shape, dtype: info.dtype as DType, ref: info };
}

function infoOf(handle: Handle): TensorInfo {
  return handle.ref as TensorInfo;
}

function infosOf(inputs: Inputs): Record<string, TensorInfo | TensorInfo[]> {
  const infos: Record<string, TensorInfo | TensorInfo[]> = {};
  for (const name of Object.keys(inputs)) {
    const handle = inputs[name] as Handle | readonly Handle[];
    infos[name] = Array.isArray(handle) ? handle.map(infoOf) : infoOf(handle as Handle);
  }
  return infos;
}

function checkSliceBounds({ shape, dtype }: Handle, first: number, length: number): void {
  if (dtype === 'float32' && first >= 0 && first + length <= elementsOf(shape)) return;
  throw new EngineError('kernelFailed', `cannot read ${length} float32 elements at offset ${first} of this tensor`);
}
