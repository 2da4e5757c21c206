import { ByteMeter } from '../byte-meter.ts';
import { EngineError, type EngineSettings } from '../engine.ts';
import type { Addon, Context, TensorId } from '../install/addon-api.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { bytesPerElement, type DType, elementsOf, type Handle, type HostData } from '../tensor.ts';
import type { Uniform } from '../uniform.ts';
import { type Attributes, flatten, typeNumber } from './attributes.ts';
import { type CustomOp, elementwiseOps } from './custom-ops.ts';
import { allReduceOperation, engineErrorOf } from './errors.ts';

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

/** Selects the fastest algorithm; matches kFastest in addon/convolution.h. */
const fastest = -1;

/**
 * Runs TensorFlow ops and custom kernels, and tracks their tensors' bytes. Callers declare each op's outputs, which are
 * counted and checked against the actual results. TensorFlow's internal scratch memory is not counted.
 */
export class Ops {
  readonly meter = new ByteMeter();
  private readonly executor: Executor | undefined;
  private readonly forwarding: ReadonlySet<string>;
  private readonly constants = new Map<string, Tensor>();
  private readonly convolutions = new WeakMap<KernelAttrs, { key: string; number: number | undefined }>();
  /** Tensors allocated by the current kernel, to release if it fails. */
  private allocated: Tensor[] = [];

  /** Some kernels differ between CPU and GPU. */
  readonly device: EngineSettings['device'];
  /** Avoids ops that are not bitwise reproducible. */
  readonly deterministic: boolean;

  /** Custom kernels that replace TensorFlow ops. */
  readonly customOps: ReadonlySet<CustomOp>;

  /** @param forwarding ops that reuse a consumed input's buffer; needed to count bytes in a dry run */
  constructor(
    executor: Executor | undefined,
    forwarding: ReadonlySet<string>,
    device: EngineSettings['device'] = 'cpu',
    deterministic = false,
    customOps: ReadonlySet<CustomOp> = new Set(),
  ) {
    this.customOps = customOps;
    this.deterministic = deterministic;
    this.executor = executor;
    this.forwarding = forwarding;
    this.device = device;
  }

  /** Copies `data`, whose array type must match `dtype`, into a new tensor. */
  upload(data: HostData, { shape, dtype }: Spec): Tensor {
    const id = this.call('upload', (addon, context) => addon.create(context, typeNumber[dtype], shape, data, false));
    return this.hold(id, { shape, dtype });
  }

  /** Allocates an uninitialized float32 buffer for the all-reduce. */
  empty(elements: number): Tensor {
    const id = this.call(allReduceOperation, (addon, context) => addon.empty(context, elements));
    return this.hold(id, { shape: [elements], dtype: 'float32' });
  }

  /** GPU only. */
  uniform(shape: readonly number[], { key, min, width }: Uniform): Tensor {
    const id = this.call('uniform', (addon, context) => addon.uniform(context, shape, key, min, width));
    return this.hold(id, { shape, dtype: 'float32' });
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
    const id = this.call('constant', (addon, context) =>
      addon.create(context, typeNumber[dtype], spec.shape, data, dtype === 'int32'),
    );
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

  /** Max pooling gradient. Drops the gradient of windows whose maximum is at most `floor`. */
  maxPoolGrad(image: Tensor, dy: Tensor, window: readonly number[], floor: number): Tensor {
    const id = this.call('MaxPoolGrad', (addon, context) =>
      addon.maxPoolGrad(context, image.ref, dy.ref, window, floor),
    );
    const target = this.hold(id, { shape: image.shape, dtype: image.dtype });
    this.meter.recordScratch(this.device === 'gpu' ? argmaxBytes(image, dy, window) : 0);
    return target;
  }

  /** GPU only. Adds a bias and an optional ReLU in place. The current kernel must own `tensor`. */
  addBias(tensor: Tensor, bias: Tensor, relu: boolean, axis: number): void {
    this.call('BiasAdd', (addon, context) => addon.addBias(context, tensor.ref, bias.ref, relu, axis));
  }

  /** Custom matmul. Returns undefined for unsupported inputs. */
  matmul(a: Tensor, b: Tensor, transposeA: boolean, transposeB: boolean, out: Spec): Tensor | undefined {
    if (!this.customOps.has('multiply') || a.dtype !== 'float32' || b.dtype !== 'float32') return undefined;
    return this.tryCustom('MatMul', out, (addon, context) =>
      addon.multiply(context, a.ref, b.ref, transposeA, transposeB),
    );
  }

  /** Custom elementwise op. Returns undefined for unsupported ops or inputs. */
  elementwise(op: string, a: Tensor, b: Tensor | undefined, out: Spec): Tensor | undefined {
    const number = elementwiseOps[op];
    if (number === undefined || !this.customOps.has('elementwise')) return undefined;
    const isFloat = a.dtype === 'float32' && (b === undefined || b.dtype === 'float32') && out.dtype === 'float32';
    const isAlike = a.shape.join() === out.shape.join();
    const isFitting = b === undefined || b.shape.join() === a.shape.join() || elementsOf(b.shape) === 1;
    if (!isFloat || !isAlike || !isFitting) return undefined;
    const id = this.call(op, (addon, context) => addon.elementwise(context, number, a.ref, b?.ref ?? 0));
    return this.hold(id, out);
  }

  /** Custom mean cross-entropy. Returns undefined for unsupported inputs. */
  crossEntropy(logits: Tensor, labels: Tensor): Tensor | undefined {
    if (!this.hasCustomLoss(logits, labels)) return undefined;
    return this.tryCustom('loss', { shape: [], dtype: 'float32' }, (addon, context) =>
      addon.crossEntropy(context, logits.ref, labels.ref),
    );
  }

  /** Gradient of {@link crossEntropy} with respect to the logits. Returns undefined for unsupported inputs. */
  crossEntropyGrad(dy: Tensor, logits: Tensor, labels: Tensor): Tensor | undefined {
    if (!this.hasCustomLoss(logits, labels)) return undefined;
    return this.tryCustom('loss', logits, (addon, context) =>
      addon.crossEntropyGrad(context, dy.ref, logits.ref, labels.ref),
    );
  }

  /** GPU only. Sums over all axes except `axis`. */
  planeSums(tensor: Tensor, axis: number): Tensor {
    const id = this.call('Sum', (addon, context) => addon.planeSums(context, tensor.ref, axis));
    return this.hold(id, { shape: [tensor.shape[axis] as number], dtype: 'float32' });
  }

  /**
   * Returns the addon's id for a convolution, or undefined if `describe` does. The result is cached by the identity of
   * `attrs`, which is the same object in every step.
   */
  prepared(
    attrs: KernelAttrs,
    image: readonly number[],
    filter: readonly number[],
    describe: () => readonly number[] | undefined,
  ): number | undefined {
    const key = `${image.join()} ${filter.join()}`;
    const known = this.convolutions.get(attrs);
    if (known?.key === key) return known.number;
    const numbers = describe();
    const number = numbers && this.call('convolution', (addon, context) => addon.prepareConvolution(context, numbers));
    this.convolutions.set(attrs, { key, number });
    return number;
  }

  /** GPU only. Runs a {@link prepared} convolution or gradient. Returns undefined if cuDNN does not support it. */
  convolve(
    convolution: number,
    given: readonly [Tensor, Tensor],
    out: Spec,
    { algorithm, workspaceBytes = 0 }: { algorithm?: number; workspaceBytes?: number },
  ): Tensor | undefined {
    const [a, b] = given;
    const allocated = this.tryCustom('convolution', out, (addon, context) =>
      addon.convolve(context, convolution, a.ref, b.ref, algorithm ?? fastest),
    );
    if (allocated !== undefined && workspaceBytes > 0) this.meter.recordScratch(workspaceBytes);
    return allocated;
  }

  /** GPU only. y > 0 ? dy + dy2 : 0. */
  reluGrad(dy: Tensor, dy2: Tensor | undefined, y: Tensor): Tensor {
    const id = this.call('ReluGrad', (addon, context) => addon.reluGrad(context, dy.ref, y.ref, dy2?.ref ?? 0));
    return this.hold(id, dy);
  }

  /** GPU only; see `Addon.batchNorm`. */
  batchNorm(inputs: readonly Tensor[], epsilon: number, relu: boolean, momentum: number): Tensor[] {
    const refs = inputs.map(({ ref }) => ref);
    const ids = this.call('BatchNorm', (addon, context) => addon.batchNorm(context, refs, epsilon, relu, momentum));
    return [0, 1, 1, 1, 1].map((like, at) => this.hold(ids === 0 ? 0 : ids[at]!, inputs[like]!));
  }

  /** GPU only; see `Addon.batchNormGrad`. */
  batchNormGrad(inputs: readonly Tensor[], epsilon: number, relu: boolean): Tensor[] {
    const refs = inputs.map(({ ref }) => ref);
    const ids = this.call('BatchNormGrad', (addon, context) => addon.batchNormGrad(context, refs, epsilon, relu));
    return [1, 2, 2].map((like, at) => this.hold(ids === 0 ? 0 : ids[at]!, inputs[like]!));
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

  /** Like {@link custom}, but returns undefined if the addon returns 0 for unsupported inputs. */
  private tryCustom(
    operation: string,
    out: Spec,
    body: (addon: Addon, context: Context) => TensorId,
  ): Tensor | undefined {
    const id = this.call(operation, body);
    return id === 0 && this.executor !== undefined ? undefined : this.hold(id, out);
  }

  private hasCustomLoss(logits: Tensor, labels: Tensor): boolean {
    const [rows = 0, classes = 0, ...more] = logits.shape;
    const isOfRows = rows > 0 && classes > 0 && more.length === 0 && labels.shape.join() === String(rows);
    return this.customOps.has('crossEntropy') && isOfRows && labels.dtype === 'int32' && logits.dtype === 'float32';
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

/** GPU scratch bytes of the max pooling gradient: 2 per window, or none on the 2 × 2, stride 2 fast path. */
function argmaxBytes(image: Tensor, dy: Tensor, [height, width, down, right]: readonly number[]): number {
  const is2x2Stride2 =
    [height, width, down, right].every((size) => size === 2) &&
    image.shape[1] === 2 * (dy.shape[1] as number) &&
    image.shape[2] === 2 * (dy.shape[2] as number);
  return is2x2Stride2 ? 0 : 2 * elementsOf(dy.shape);
}
