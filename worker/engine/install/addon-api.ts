import type { HostData } from '../tensor.ts';

/** An eager context of TensorFlow, with its tensors. */
export interface Context {
  readonly context: unique symbol;
}

/** Number of a tensor in its context. */
export type TensorId = number;

export type AttributeValue = number | boolean | string | readonly number[];

/** Attributes of an op as name, kind, value, name, kind, value and so on. For the kinds see attributes.ts. */
export type FlatAttributes = readonly AttributeValue[];

/**
 * The functions of the compiled addon (addon/node/binding.cc). All may throw {@link AddonError}. Some kernels cannot
 * compute every input, as their comments say. They return 0 instead of a tensor, and the caller runs TensorFlow's op.
 */
export interface Addon {
  version(): string;
  /** Only in an addon for GPUs: 23203 for NCCL 2.32.3. */
  ncclVersion(): number;
  /** Sets environment variables of the process, given as name, value, name, value and so on. Variables that are set already stay. */
  setEnvironment(namesAndValues: readonly string[]): void;
  /**
   * @param config a serialized ConfigProto of TensorFlow
   * @param device TensorFlow's name of the device; '' is the CPU, with all kernels left to TensorFlow
   * @param threads for our own kernels on the CPU
   * @param tf32 for products on a GPU
   * @param deterministic for products on a GPU
   * @param ownMib on a GPU, the most memory that our own allocator takes; without it our kernels use TensorFlow's
   */
  createContext(
    config: Uint8Array,
    device: string,
    threads: number,
    tf32?: boolean,
    deterministic?: boolean,
    ownMib?: number,
  ): Context;
  /** Releases the context with all its tensors. */
  destroyContext(context: Context): void;
  /** `onHost` is for arguments that ops read on the host, such as shapes. */
  create(context: Context, type: number, shape: readonly number[], data: HostData, onHost?: boolean): TensorId;
  alias(context: Context, tensor: TensorId, shape: readonly number[]): TensorId;
  /**
   * Runs an op of TensorFlow. Inputs that are `consumed` are released, and the op may write into their memory. Returns for each output its
   * id, its type, the number of the consumed input whose memory it has taken or -1, the number of axes, and their sizes.
   *
   * Attributes and the number of inputs must be right. TensorFlow's C API ends the process for some that are wrong.
   */
  execute(
    context: Context,
    op: string,
    attributes: FlatAttributes,
    inputs: readonly TensorId[],
    consumed: readonly boolean[],
    outputs: number,
  ): number[];
  delete(context: Context, tensor: TensorId): void;
  read(context: Context, tensor: TensorId, into: HostData): void;
  /** A new float32 tensor with undefined contents. */
  empty(context: Context, elements: number): TensorId;
  /** See `Engine.send`. Returns the number of the copy, or 0 if it has arrived. */
  send(context: Context, tensor: TensorId, first: number, into: Float32Array): number;
  arrived(context: Context, ticket: number): boolean;
  wait(context: Context, ticket: number): void;
  /** Page-locks memory of the host, or unlocks it. */
  pin(context: Context, memory: HostData, locked: boolean): void;
  /** Tag of an update that met a NaN or an infinity, or 0. */
  failed(context: Context): number;
  /** Memory of the GPU in bytes: in use, peak, limit, largest allocation, reserved. `reset` also resets the peak. */
  memory(context: Context, reset: boolean): [number, number, number, number, number];
  trim(context: Context): void;
  /** Names of the GPU and of NCCL. The exchange is only for GPUs. For errors of NCCL the code is ABORTED. */
  allReduceNames(context: Context): [device: string, library: string];
  /** Writes 256 bytes. Needs no GPU. */
  allReduceUniqueId(into: Uint8Array): void;
  /** Blocks until all ranks have connected. Another thread reads `cancelled` until the exchange is closed. */
  allReduceConnect(
    context: Context,
    uniqueId: Uint8Array,
    rank: number,
    worldSize: number,
    cancelled: Int32Array,
    timeoutMs: number,
  ): void;
  /** For `plan` see gpu/all-reduce-numbers.ts. `urgent` and `bulk` are receive buffers, which must live until the next plan. */
  allReducePrepare(context: Context, plan: Float64Array, urgent: TensorId, bulk: TensorId, opensWindows: boolean): void;
  /** `parts` has for each part: the tensor, its first element, the first element in `into`, and the number of elements. */
  allReducePack(context: Context, parts: Float64Array, into: TensorId): void;
  /** Returns two marks if `isTimed`: when the exchange of the bucket began, and when it ended. */
  allReduceStart(
    context: Context,
    bucket: number,
    tensor: TensorId,
    first: number,
    isTimed: boolean,
  ): readonly number[] | undefined;
  allReduceJoin(context: Context, bucket: number): void;
  /** Milliseconds that the GPU has waited for other ranks since this was last asked. */
  allReduceWaited(context: Context): number;
  /** Throws with the code ABORTED, CANCELLED or DEADLINE_EXCEEDED if the exchange has failed. */
  allReduceCheck(context: Context): void;
  /** Whether ranks of one host add gradients in each other's memory by now. */
  allReduceHasWindows(context: Context): boolean;
  allReduceClose(context: Context): void;
  /** See `Diagnostics.mark`. */
  mark(context: Context): number;
  between(context: Context, from: number, to: number): number;
  clearMarks(context: Context): void;
  bytes(context: Context, tensor: TensorId): number;
  address(context: Context, tensor: TensorId): number;
  /** On a GPU: the cross entropy of logits with int32 labels, averaged over the rows. 0 if the labels are on the host. */
  crossEntropy(context: Context, logits: TensorId, labels: TensorId): TensorId;
  /** Its gradient for the logits. 0 if the labels are on the host. */
  crossEntropyGrad(context: Context, dy: TensorId, logits: TensorId, labels: TensorId): TensorId;
  /**
   * `window`: height, width, vertical stride, horizontal stride, padding above and on the left. `size`: height and width of the result.
   */
  maxPool(context: Context, image: TensorId, window: readonly number[], size: readonly number[]): TensorId;
  /** `window` as in maxPool. */
  maxPoolGrad(context: Context, image: TensorId, dy: TensorId, window: readonly number[], floor: number): TensorId;
  /** On a GPU: adds a bias along an axis, and applies a ReLU if asked to, in place. */
  addBias(context: Context, tensor: TensorId, bias: TensorId, relu: boolean, axis: number): void;
  /** On a GPU: sums over all axes but one. */
  planeSums(context: Context, tensor: TensorId, axis: number): TensorId;
  /** Product of two matrices. 0 if it is left to TensorFlow. */
  multiply(context: Context, a: TensorId, b: TensorId, transposeA: boolean, transposeB: boolean): TensorId;
  /** On a GPU. For `op` see gpu/own-ops.ts. `b` has as many elements as `a`, or one. It is 0 for ops of one tensor. */
  elementwise(context: Context, op: number, a: TensorId, b: TensorId): TensorId;
  /** See `ConvolutionChoices.convolver`. */
  convolver(context: Context): string;
  /** Remembers the sizes of a convolution (see addon/convolution.h). Returns its number. */
  prepareConvolution(context: Context, numbers: readonly number[]): number;
  /** For each algorithm, fastest first: milliseconds, bytes of workspace, and its number. None if the convolution is left to TensorFlow. */
  convolutionCosts(context: Context, convolution: number): number[];
  /**
   * Computes a convolution or one of its gradients from `a` and `b`: image and filter, dy and filter, or image and dy. `algorithm` is one of
   * {@link convolutionCosts}, or -1 for the fastest. 0 if it is left to TensorFlow.
   */
  convolve(context: Context, convolution: number, a: TensorId, b: TensorId, algorithm: number): TensorId;
  /** On a CPU, for small filters and images: a convolution with its bias and ReLU. For `window` and `size` see {@link maxPool}. */
  smallConvolution(
    context: Context,
    x: TensorId,
    filter: TensorId,
    window: readonly number[],
    size: readonly number[],
    relu: boolean,
    bias?: TensorId,
  ): TensorId;
  /** On a CPU, for strides of 1. `size` is that of the images. */
  smallConvolutionInputGrad(
    context: Context,
    dy: TensorId,
    filter: TensorId,
    window: readonly number[],
    size: readonly number[],
  ): TensorId;
  /** On a CPU. */
  smallConvolutionFilterGrad(context: Context, x: TensorId, dy: TensorId, window: readonly number[]): TensorId;
  /** Number of tensors that are alive. */
  count(context: Context): number;
  /**
   * For `request` see update-request.ts. `sum` is given if it is on the host. Returns false if the gradient holds a NaN or an infinity. On a GPU
   * that is known only later, by {@link failed}.
   */
  update(context: Context, request: Float64Array, sum?: Float32Array): boolean;
  /** On a GPU: the random numbers of `fillUniform` in ../uniform.ts. */
  uniform(context: Context, shape: readonly number[], key: readonly number[], min: number, width: number): TensorId;
  /** On a GPU. `dy2` may be 0. */
  reluGrad(context: Context, dy: TensorId, y: TensorId, dy2: TensorId): TensorId;
  /**
   * On a GPU. `tensors`: x, gamma, beta, moving mean, moving variance, and optionally one to add to the result. Returns y, mean, variance,
   * and the new moving mean and variance.
   */
  batchNorm(
    context: Context,
    tensors: readonly TensorId[],
    epsilon: number,
    relu: boolean,
    momentum: number,
  ): [TensorId, TensorId, TensorId, TensorId, TensorId];
  /** On a GPU. `tensors`: dy, x, gamma, beta, mean, variance. Returns dx, dgamma and dbeta. */
  batchNormGrad(
    context: Context,
    tensors: readonly TensorId[],
    epsilon: number,
    relu: boolean,
  ): [TensorId, TensorId, TensorId];
}

/** An error of the addon. `code` is the name of a status of TensorFlow, `op` the op that has failed, or ''. */
export interface AddonError extends Error {
  code: string;
  op: string;
}

export function isAddonError(error: unknown): error is AddonError {
  return error instanceof Error && 'op' in error && 'code' in error;
}
