import { ByteMeter } from '../byte-meter.ts';
import { EngineError } from '../engine.ts';
import type { Addon, Context, TensorId } from '../install/addon-api.ts';
import { bytesPerElement, type DType, elementsOf, type Handle, type HostData } from '../tensor.ts';
import { type Attributes, flatten, typeNumber } from './attributes.ts';
import { engineErrorOf } from './errors.ts';

/** A reference-counted buffer, shared by aliases. */
interface Buffer {
  readonly bytes: number;
  references: number;
}

/** The native engine's implementation of {@link Handle}. */
export interface Tensor extends Handle {
  readonly buffer: Buffer;
  readonly ref: TensorId;
}

export interface Spec {
  readonly shape: readonly number[];
  readonly dtype: DType;
}

/** The addon and context that execute ops. Without them, {@link Ops} only counts bytes. */
export interface Executor {
  addon: Addon;
  context: Context;
}

/**
 * Runs TensorFlow ops and custom kernels, and tracks their tensors' bytes. Callers declare each op's outputs, which are
 * counted and checked against the actual results. TensorFlow's internal scratch memory is not counted.
 */
export class Ops {
  readonly meter = new ByteMeter();
  private readonly executor: Executor | undefined;
  private readonly forwarding: ReadonlySet<string>;
  private readonly constants = new Map<string, Tensor>();
  /** Tensors allocated by the current kernel, to release if it fails. */
  private allocated: Tensor[] = [];

  /** @param forwarding ops that reuse a consumed input's buffer; needed to count bytes in a dry run */
  constructor(executor: Executor | undefined, forwarding: ReadonlySet<string>) {
    this.executor = executor;
    this.forwarding = forwarding;
  }

  /** Copies `data`, whose array type must match `dtype`, into a new tensor. */
  upload(data: HostData, { shape, dtype }: Spec): Tensor {
    const id = this.call('upload', (addon, context) => addon.create(context, typeNumber[dtype], shape, data));
    return this.hold(id, { shape, dtype });
  }

  /** Returns a small op argument, such as axes, sizes or a scalar. Constants are cached forever and not counted. */
  constant(values: readonly number[] | number, dtype: DType, shape?: readonly number[]): Tensor {
    const list = typeof values === 'number' ? [values] : values;
    const spec = { dtype, shape: shape ?? (typeof values === 'number' ? [] : [list.length]) };
    const key = `${dtype} ${spec.shape.join()} ${list.join()}`;
    const known = this.constants.get(key);
    if (known !== undefined) return known;
    const arrays = { bool: Uint8Array, float32: Float32Array, int32: Int32Array };
    const data = arrays[dtype].from(list);
    const id = this.call('constant', (addon, context) => addon.create(context, typeNumber[dtype], spec.shape, data));
    const tensor = { ...spec, buffer: { bytes: 0, references: 1 }, ref: id };
    this.constants.set(key, tensor);
    return tensor;
  }

  /**
   * Runs a TensorFlow op.
   *
   * @param outputs each output's shape and dtype; trailing undefined entries are discarded
   * @param consumed temporaries of the current kernel to release; the op may reuse their buffers
   */
  run(
    op: string,
    inputs: readonly Tensor[],
    outputs: readonly (Spec | undefined)[],
    attributes: Attributes,
    consumed: readonly Tensor[],
  ): Tensor[] {
    const flags = inputs.map((tensor) => consumed.includes(tensor) && tensor.buffer.references === 1);
    const sources = this.executor === undefined ? undefined : this.execute(op, inputs, outputs, attributes, flags);
    const taken = new Set<Buffer>();
    const specs = outputs.filter((spec) => spec !== undefined);
    const results = specs.map((spec, at) => {
      const source =
        sources === undefined ? this.predictSource(op, inputs, flags, spec) : (sources[at]?.source as number);
      const id = sources?.[at]?.id ?? 0;
      const buffer = inputs[source]?.buffer;
      if (buffer === undefined || taken.has(buffer)) return this.hold(id, spec);
      taken.add(buffer);
      return this.keep({ ...spec, buffer, ref: id });
    });
    for (const tensor of consumed) {
      const at = inputs.indexOf(tensor);
      if (flags[at] === true) this.forget(tensor, taken);
      else this.release(tensor);
    }
    return results;
  }

  /** {@link run} for ops with one output. */
  one(
    op: string,
    inputs: readonly Tensor[],
    output: Spec,
    attributes: Attributes = {},
    consumed: readonly Tensor[] = [],
  ): Tensor {
    return this.run(op, inputs, [output], attributes, consumed)[0] as Tensor;
  }

  /** Runs a custom kernel with one output. */
  custom(operation: string, out: Spec, body: (addon: Addon, context: Context) => TensorId): Tensor {
    return this.hold(this.call(operation, body), out);
  }

  /** Returns a view with a different shape. */
  alias(tensor: Tensor, shape: readonly number[]): Tensor {
    const id = this.call('Reshape', (addon, context) => addon.alias(context, tensor.ref, shape));
    tensor.buffer.references += 1;
    return this.keep({ shape, dtype: tensor.dtype, buffer: tensor.buffer, ref: id });
  }

  release(tensor: Tensor): void {
    this.call('free', (addon, context) => addon.delete(context, tensor.ref));
    this.drop(tensor);
  }

  /** Runs a kernel, and releases its tensors if it throws. */
  kernel<T>(body: () => T): T {
    this.allocated = [];
    try {
      return body();
    } catch (error) {
      for (const tensor of this.allocated) this.release(tensor);
      throw error;
    } finally {
      this.allocated = [];
    }
  }

  private execute(
    op: string,
    inputs: readonly Tensor[],
    outputs: readonly (Spec | undefined)[],
    attributes: Attributes,
    flags: readonly boolean[],
  ): { id: TensorId; source: number }[] {
    const ids = inputs.map(({ ref }) => ref);
    const numbers = this.call(op, (addon, context) =>
      addon.execute(context, op, flatten(attributes), ids, flags, outputs.length),
    ) as number[];
    let at = 0;
    return outputs.map((spec) => {
      const [id, type, source, axes] = numbers.slice(at, at + 4) as [number, number, number, number];
      const shape = numbers.slice(at + 4, at + 4 + axes);
      at += 4 + axes;
      if (spec === undefined) {
        this.call(op, (addon, context) => addon.delete(context, id));
      } else if (type !== typeNumber[spec.dtype] || shape.join() !== spec.shape.join()) {
        const [found, expected] = [shape, spec.shape].map((list) => `[${list.join(', ')}]`);
        throw new EngineError('kernelFailed', `${op} returned ${found} instead of ${expected}`);
      }
      return { id, source };
    });
  }

  private predictSource(op: string, inputs: readonly Tensor[], flags: readonly boolean[], spec: Spec): number {
    if (!this.forwarding.has(op)) return -1;
    return inputs.findIndex(({ buffer }, at) => flags[at] === true && buffer.bytes === bytesOf(spec));
  }

  private hold(id: TensorId, spec: Spec): Tensor {
    const buffer = { bytes: bytesOf(spec), references: 1 };
    this.meter.allocate(buffer.bytes);
    return this.keep({ shape: spec.shape, dtype: spec.dtype, buffer, ref: id });
  }

  private keep(tensor: Tensor): Tensor {
    this.allocated.push(tensor);
    return tensor;
  }

  private drop(tensor: Tensor): void {
    tensor.buffer.references -= 1;
    if (tensor.buffer.references === 0) this.meter.release(tensor.buffer.bytes);
    const at = this.allocated.indexOf(tensor);
    if (at >= 0) this.allocated.splice(at, 1);
  }

  /** Stops counting a consumed tensor, unless an output reuses its buffer. */
  private forget(tensor: Tensor, taken: ReadonlySet<Buffer>): void {
    const at = this.allocated.indexOf(tensor);
    if (at >= 0) this.allocated.splice(at, 1);
    if (!taken.has(tensor.buffer)) this.drop(tensor);
  }

  private call<T>(operation: string, body: (addon: Addon, context: Context) => T): T | 0 {
    if (this.executor === undefined) return 0;
    try {
      return body(this.executor.addon, this.executor.context);
    } catch (error) {
      throw engineErrorOf(operation, error);
    }
  }
}

function bytesOf({ shape, dtype }: Spec): number {
  return elementsOf(shape) * bytesPerElement(dtype);
}
