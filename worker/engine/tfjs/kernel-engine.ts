import type { TensorInfo } from '@tensorflow/tfjs-core';
import { EngineError, outOfMemory } from '../../errors/engine-error.ts';
import { type EagerEngine, type EngineName, type Transfer } from '../engine.ts';
import { type KernelCall, mapInputs } from '../kernel-call.ts';
import { HostStallTimer } from '../stall-timer.ts';
import { type DType, elementsOf, type Handle, type HostData, ofType } from '../tensor.ts';
import type { OptimizerStep, ReducedGradient } from '../updates.ts';
import type { Device } from './device.ts';
import { runKernel } from './kernels/table.ts';
import { applyMean, applyUpdate, Norms } from './optimizer.ts';

/** Calls the kernels of a TensorFlow.js backend directly, without Tensor objects, `tidy` or a tape. */
export class KernelEngine implements EagerEngine {
  readonly stalls = new HostStallTimer(() => this.synchronize());
  readonly name: EngineName;
  private readonly device: Device;
  private readonly norms = new Norms();
  private marks: number[] = [];

  constructor(device: Device) {
    this.name = device.name;
    this.device = device;
  }

  upload(data: HostData, shape: readonly number[], dtype: DType): Handle {
    if (data.length !== elementsOf(shape)) {
      const expected = `a tensor of shape [${shape.join(', ')}]`;
      throw new EngineError('kernelFailed', `${data.length} elements do not match ${expected}`);
    }
    return attempt('upload', () => handleOf(this.device.allocate(shape, dtype, ofType(data, dtype))));
  }

  run({ kernel, attrs }: KernelCall, inputs: Readonly<Record<string, Handle | readonly Handle[]>>): Handle[] {
    const infos = mapInputs({ inputs }, infoOf);
    return attempt(kernel, () => [runKernel(this.device, kernel, infos, attrs)].flat().map(handleOf));
  }

  runBytes(call: KernelCall, shapes: (id: number) => { shape: readonly number[]; dtype: DType }): number {
    return this.device.withScratch((device) => {
      const inputs = mapInputs(call, (id) => device.allocate(shapes(id).shape, shapes(id).dtype));
      const before = device.meter.live;
      attempt(call.kernel, () => runKernel(device, call.kernel, inputs, call.attrs));
      return device.meter.peak - before;
    });
  }

  free(handle: Handle): void {
    this.device.release(infoOf(handle));
  }

  read(handle: Handle): HostData {
    return this.device.view(infoOf(handle)).slice();
  }

  send(handle: Handle, target: Float32Array, first = 0): Transfer {
    const { length } = target;
    if (handle.dtype !== 'float32' || first < 0 || first + length > elementsOf(handle.shape))
      throw new EngineError('kernelFailed', `cannot read ${length} float32 elements at offset ${first} of this tensor`);
    target.set(this.partOf(handle, first, target));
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
    const partOf = (handle: Handle) => this.partOf(handle, first, numbers);
    this.device.invalidate?.(infoOf(variable));
    return applyUpdate(partOf(variable), slots.map(partOf), numbers, scale, step, this.norms);
  }

  average(variable: Handle, reduced: ReducedGradient, scale: number, first = 0): boolean {
    const numbers = this.numbersOf(reduced);
    this.device.invalidate?.(infoOf(variable));
    return applyMean(this.partOf(variable, first, numbers), numbers, scale);
  }

  synchronize(): void {
    // Each kernel has finished when `run` returns.
  }

  deviceMemory(): undefined {
    return undefined;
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
    return this.marks.push(performance.now()) - 1;
  }

  between(from: number, to: number): number {
    const start = this.marks[from];
    const end = this.marks[to];
    if (start === undefined || end === undefined) throw new EngineError('kernelFailed', 'unknown timing mark');
    return end - start;
  }

  clearMarks(): void {
    this.marks = [];
  }

  dispose(): void {
    // Nothing to release: buffers are freed with their last handle, and the backend is shared by the process.
  }

  private numbersOf(reduced: ReducedGradient): Float32Array {
    return reduced instanceof Float32Array ? reduced : this.device.floats(infoOf(reduced));
  }

  private partOf(handle: Handle, first: number, { length }: Float32Array): Float32Array {
    return this.device.floats(infoOf(handle)).subarray(first, first + length);
  }
}

function handleOf({ dataId, shape, dtype }: TensorInfo): Handle {
  return { buffer: dataId, shape, dtype: dtype as DType };
}

function infoOf({ buffer, shape, dtype }: Handle): TensorInfo {
  return { dataId: buffer, shape: shape as number[], dtype };
}

function attempt<T>(operation: string, body: () => T): T {
  try {
    return body();
  } catch (error) {
    if (error instanceof EngineError) throw error;
    const message = error instanceof Error ? error.message : String(error);
    if (/aborted|out of memory|allocation failed|cannot enlarge memory/i.test(message))
      throw outOfMemory(operation, error);
    throw new EngineError('kernelFailed', `${operation} failed: ${message}`, { cause: error });
  }
}
