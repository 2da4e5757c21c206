import { ByteMeter } from '../byte-meter.ts';
import type { Algorithm } from '../convolutions.ts';
import { EngineError, type EngineSettings } from '../engine.ts';
import type { Addon, Context, TensorId } from '../install/addon-api.ts';
import type { KernelAttrs } from '../kernel-call.ts';
import { bytesPerElement, type DType, elementsOf, type Handle, type HostData } from '../tensor.ts';
import type { Uniform } from '../uniform.ts';
import { type Attributes, flatten, typeNumber } from './attributes.ts';
import { engineErrorOf, exchanging } from './errors.ts';
import { elementwiseOps, type OwnOp } from './own-ops.ts';

/** Memory of one or more tensors. */
interface Buffer {
  readonly bytes: number;
  references: number;
}

/** A tensor of the native engine. It is also the {@link Handle} that callers get. */
export interface Tensor extends Handle {
  readonly buffer: Buffer;
  readonly ref: TensorId;
}

export interface Spec {
  readonly shape: readonly number[];
  readonly dtype: DType;
}

/** What computes. Without it {@link Ops} only counts bytes. */
export interface Computing {
  addon: Addon;
  context: Context;
}

/** Stands for the fastest algorithm, as kFastest in addon/convolution.h. */
const fastest = -1;

/**
 * Runs TensorFlow's ops and our own kernels, and counts the bytes of their tensors. Callers say what an op returns. That is counted, and
 * compared with what TensorFlow has returned. Memory that TensorFlow uses only within an op is not counted.
 */
export class Ops {
  readonly meter = new ByteMeter();
  private readonly computing: Computing | undefined;
  private readonly forwarding: ReadonlySet<string>;
  private readonly constants = new Map<string, Tensor>();
  private readonly convolutions = new WeakMap<KernelAttrs, { key: string; number: number | undefined }>();
  /** Tensors that the current kernel has made. They are released if it fails. */
  private made: Tensor[] = [];

  /** Some kernels differ between CPU and GPU. */
  readonly device: EngineSettings['device'];
  /** Leaves out ops whose results may differ in their last bits from run to run. */
  readonly deterministic: boolean;

  /** Our own kernels that are used in place of TensorFlow's ops. */
  readonly ownOps: ReadonlySet<OwnOp>;

  /** `forwarding`: ops that write into the memory of a consumed input. Needed to count bytes without computing. */
  constructor(
    computing: Computing | undefined,
    forwarding: ReadonlySet<string>,
    device: EngineSettings['device'] = 'cpu',
    deterministic = false,
    ownOps: ReadonlySet<OwnOp> = new Set(),
  ) {
    this.ownOps = ownOps;
    this.deterministic = deterministic;
    this.computing = computing;
    this.forwarding = forwarding;
    this.device = device;
  }

  /** A new tensor with a copy of `data`, which must have the array type of `dtype`. */
  upload(data: HostData, { shape, dtype }: Spec): Tensor {
    const id = this.call('upload', (addon, context) => addon.create(context, typeNumber[dtype], shape, data, false));
    return this.hold(id, { shape, dtype });
  }

  /** A new float32 tensor with undefined contents, for gradients that are exchanged. */
  empty(elements: number): Tensor {
    const id = this.call(exchanging, (addon, context) => addon.empty(context, elements));
    return this.hold(id, { shape: [elements], dtype: 'float32' });
  }

  /** On a GPU: random numbers. */
  uniform(shape: readonly number[], { key, min, width }: Uniform): Tensor {
    const id = this.call('uniform', (addon, context) => addon.uniform(context, shape, key, min, width));
    return this.hold(id, { shape, dtype: 'float32' });
  }

  /** A small tensor that is an argument of an op, such as axes, sizes or a number. It is made once, never released, and not counted. */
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
   * Runs an op of TensorFlow.
   *
   * @param outputs shape and type of each output; undefined, at the end, for those that nobody needs
   * @param consumed inputs that the current kernel has made and no longer needs; they are released, and the op may write into their memory
   */
  run(
    op: string,
    inputs: readonly Tensor[],
    outputs: readonly (Spec | undefined)[],
    attributes: Attributes,
    consumed: readonly Tensor[],
  ): Tensor[] {
    const flags = inputs.map((tensor) => consumed.includes(tensor) && tensor.buffer.references === 1);
    const sources = this.computing === undefined ? undefined : this.execute(op, inputs, outputs, attributes, flags);
    const taken = new Set<Buffer>();
    const wanted = outputs.filter((spec) => spec !== undefined);
    const results = wanted.map((spec, at) => {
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

  /** Runs one of our own kernels, which returns one tensor. */
  own(what: string, out: Spec, body: (addon: Addon, context: Context) => TensorId): Tensor {
    return this.hold(this.call(what, body), out);
  }

  /** Gradient of max pooling over `image`. Gradients of windows whose largest element is not above `floor` are dropped. */
  maxPoolGrad(image: Tensor, dy: Tensor, window: readonly number[], floor: number): Tensor {
    const id = this.call('MaxPoolGrad', (addon, context) =>
      addon.maxPoolGrad(context, image.ref, dy.ref, window, floor),
    );
    const target = this.hold(id, { shape: image.shape, dtype: image.dtype });
    this.meter.brief(this.device === 'gpu' ? winnerBytes(image, dy, window) : 0);
    return target;
  }

  /** On a GPU: adds a bias along an axis, and applies a ReLU if asked to, in place. The tensor must be one that the current kernel has made. */
  addBias(tensor: Tensor, bias: Tensor, relu: boolean, axis: number): void {
    this.call('BiasAdd', (addon, context) => addon.addBias(context, tensor.ref, bias.ref, relu, axis));
  }

  /** Product of two matrices by our own kernel. Undefined if that cannot compute it. */
  product(a: Tensor, b: Tensor, transposeA: boolean, transposeB: boolean, out: Spec): Tensor | undefined {
    if (!this.ownOps.has('multiply') || a.dtype !== 'float32' || b.dtype !== 'float32') return undefined;
    return this.ownIfAble('MatMul', out, (addon, context) =>
      addon.multiply(context, a.ref, b.ref, transposeA, transposeB),
    );
  }

  /** An elementwise op of TensorFlow by our own kernel. Undefined if that cannot compute it. */
  eachElement(op: string, a: Tensor, b: Tensor | undefined, out: Spec): Tensor | undefined {
    const number = elementwiseOps[op];
    if (number === undefined || !this.ownOps.has('elementwise')) return undefined;
    const isFloat = a.dtype === 'float32' && (b === undefined || b.dtype === 'float32') && out.dtype === 'float32';
    const isAlike = a.shape.join() === out.shape.join();
    const isFitting = b === undefined || b.shape.join() === a.shape.join() || elementsOf(b.shape) === 1;
    if (!isFloat || !isAlike || !isFitting) return undefined;
    const id = this.call(op, (addon, context) => addon.elementwise(context, number, a.ref, b?.ref ?? 0));
    return this.hold(id, out);
  }

  /** Cross entropy, averaged over the rows, by our own kernel. Undefined if that cannot compute it. */
  crossEntropy(logits: Tensor, labels: Tensor): Tensor | undefined {
    if (!this.hasOwnLoss(logits, labels)) return undefined;
    return this.ownIfAble('loss', { shape: [], dtype: 'float32' }, (addon, context) =>
      addon.crossEntropy(context, logits.ref, labels.ref),
    );
  }

  /** Gradient of {@link crossEntropy} for the logits. Undefined if our own kernel cannot compute it. */
  crossEntropyGrad(dy: Tensor, logits: Tensor, labels: Tensor): Tensor | undefined {
    if (!this.hasOwnLoss(logits, labels)) return undefined;
    return this.ownIfAble('loss', logits, (addon, context) =>
      addon.crossEntropyGrad(context, dy.ref, logits.ref, labels.ref),
    );
  }

  /** On a GPU: sums over all axes but one. */
  planeSums(tensor: Tensor, axis: number): Tensor {
    const id = this.call('Sum', (addon, context) => addon.planeSums(context, tensor.ref, axis));
    return this.hold(id, { shape: [tensor.shape[axis] as number], dtype: 'float32' });
  }

  /**
   * The addon's number of a convolution. `make` describes the convolution to the addon, or returns undefined. It is called only once for
   * the same `attrs`, which are the same object in every step.
   */
  prepared(
    attrs: KernelAttrs,
    image: readonly number[],
    filter: readonly number[],
    make: () => readonly number[] | undefined,
  ): number | undefined {
    const key = `${image.join()} ${filter.join()}`;
    const known = this.convolutions.get(attrs);
    if (known?.key === key) return known.number;
    const numbers = make();
    const number = numbers && this.call('convolution', (addon, context) => addon.prepareConvolution(context, numbers));
    this.convolutions.set(attrs, { key, number });
    return number;
  }

  /** On a GPU: algorithms for a convolution, fastest first. */
  algorithms(convolution: readonly number[]): Algorithm[] {
    const number = this.call('convolution', (addon, context) => addon.prepareConvolution(context, convolution));
    const numbers = this.call('convolution', (addon, context) => addon.convolutionCosts(context, number)) || [];
    return Array.from({ length: numbers.length / 3 }, (_, at) => {
      const [milliseconds, workspaceBytes, number] = numbers.slice(3 * at) as [number, number, number];
      return { number, milliseconds, workspaceBytes };
    });
  }

  /** On a GPU: computes a {@link prepared} convolution or one of its gradients. Undefined if cuDNN cannot. */
  convolve(
    convolution: number,
    given: readonly [Tensor, Tensor],
    out: Spec,
    { algorithm, workspaceBytes = 0 }: { algorithm?: number; workspaceBytes?: number },
  ): Tensor | undefined {
    const [a, b] = given;
    const made = this.ownIfAble('convolution', out, (addon, context) =>
      addon.convolve(context, convolution, a.ref, b.ref, algorithm ?? fastest),
    );
    if (made !== undefined && workspaceBytes > 0) this.meter.brief(workspaceBytes);
    return made;
  }

  /** On a GPU: dy, or dy + dy2, where y is above 0, otherwise 0. */
  reluGrad(dy: Tensor, dy2: Tensor | undefined, y: Tensor): Tensor {
    const id = this.call('ReluGrad', (addon, context) => addon.reluGrad(context, dy.ref, y.ref, dy2?.ref ?? 0));
    return this.hold(id, dy);
  }

  /** On a GPU, see `Addon.batchNorm`. */
  batchNorm(inputs: readonly Tensor[], epsilon: number, relu: boolean, momentum: number): Tensor[] {
    const refs = inputs.map(({ ref }) => ref);
    const ids = this.call('BatchNorm', (addon, context) => addon.batchNorm(context, refs, epsilon, relu, momentum));
    return [0, 1, 1, 1, 1].map((like, at) => this.hold(ids === 0 ? 0 : ids[at]!, inputs[like]!));
  }

  /** On a GPU, see `Addon.batchNormGrad`. */
  batchNormGrad(inputs: readonly Tensor[], epsilon: number, relu: boolean): Tensor[] {
    const refs = inputs.map(({ ref }) => ref);
    const ids = this.call('BatchNormGrad', (addon, context) => addon.batchNormGrad(context, refs, epsilon, relu));
    return [1, 2, 2].map((like, at) => this.hold(ids === 0 ? 0 : ids[at]!, inputs[like]!));
  }

  /** A tensor of another shape that shares the memory. */
  alias(tensor: Tensor, shape: readonly number[]): Tensor {
    const id = this.call('Reshape', (addon, context) => addon.alias(context, tensor.ref, shape));
    tensor.buffer.references += 1;
    return this.keep({ shape, dtype: tensor.dtype, buffer: tensor.buffer, ref: id });
  }

  release(tensor: Tensor): void {
    this.call('free', (addon, context) => addon.delete(context, tensor.ref));
    this.drop(tensor);
  }

  /** Runs a kernel. If it fails, the tensors that it has made are released. */
  kernel<T>(body: () => T): T {
    this.made = [];
    try {
      return body();
    } catch (error) {
      for (const tensor of this.made) this.release(tensor);
      throw error;
    } finally {
      this.made = [];
    }
  }

  /** {@link own} for kernels of the addon that return 0 if they cannot compute something. Undefined then. */
  private ownIfAble(what: string, out: Spec, body: (addon: Addon, context: Context) => TensorId): Tensor | undefined {
    const id = this.call(what, body);
    return id === 0 && this.computing !== undefined ? undefined : this.hold(id, out);
  }

  private hasOwnLoss(logits: Tensor, labels: Tensor): boolean {
    const [rows = 0, classes = 0, ...more] = logits.shape;
    const isOfRows = rows > 0 && classes > 0 && more.length === 0 && labels.shape.join() === String(rows);
    return this.ownOps.has('crossEntropy') && isOfRows && labels.dtype === 'int32' && logits.dtype === 'float32';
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
    this.meter.hold(buffer.bytes);
    return this.keep({ shape: spec.shape, dtype: spec.dtype, buffer, ref: id });
  }

  private keep(tensor: Tensor): Tensor {
    this.made.push(tensor);
    return tensor;
  }

  private drop(tensor: Tensor): void {
    tensor.buffer.references -= 1;
    if (tensor.buffer.references === 0) this.meter.release(tensor.buffer.bytes);
    const at = this.made.indexOf(tensor);
    if (at >= 0) this.made.splice(at, 1);
  }

  /** Stops counting a consumed tensor, unless an output has taken its memory. */
  private forget(tensor: Tensor, taken: ReadonlySet<Buffer>): void {
    const at = this.made.indexOf(tensor);
    if (at >= 0) this.made.splice(at, 1);
    if (!taken.has(tensor.buffer)) this.drop(tensor);
  }

  private call<T>(what: string, body: (addon: Addon, context: Context) => T): T | 0 {
    if (this.computing === undefined) return 0;
    try {
      return body(this.computing.addon, this.computing.context);
    } catch (error) {
      throw engineErrorOf(what, error);
    }
  }
}

function bytesOf({ shape, dtype }: Spec): number {
  return elementsOf(shape) * bytesPerElement(dtype);
}

/**
 * Bytes that the gradient of max pooling holds on a GPU while it runs: two for each window, none for windows of 2 × 2 with stride 2 on
 * images with even sides.
 */
function winnerBytes(image: Tensor, dy: Tensor, [height, width, down, right]: readonly number[]): number {
  const isQuartering =
    [height, width, down, right].every((size) => size === 2) &&
    image.shape[1] === 2 * (dy.shape[1] as number) &&
    image.shape[2] === 2 * (dy.shape[2] as number);
  return isQuartering ? 0 : 2 * elementsOf(dy.shape);
}
