import type { HostData } from '../tensor.ts';

/** A TensorFlow eager context, which owns its tensors. */
export interface Context {
  readonly context: unique symbol;
}

/** Identifies a tensor within its context. */
export type TensorId = number;

export type AttributeValue = number | boolean | string | readonly number[];

/** Op attributes as flattened (name, kind, value) triples. See attributes.ts for the kinds. */
export type FlatAttributes = readonly AttributeValue[];

/**
 * The compiled addon's exports (addon/node/binding.cc). All may throw {@link AddonError}. Some kernels return 0 instead
 * of a tensor for unsupported inputs, and the caller then falls back to TensorFlow's op.
 */
export interface Addon {
  version(): string;
  /** GPU builds only. Returns 23203 for NCCL 2.32.3. */
  ncclVersion(): number;
  /** Sets process environment variables from flattened (name, value) pairs, without overwriting existing ones. */
  setEnvironment(namesAndValues: readonly string[]): void;
  /**
   * @param config a serialized TensorFlow ConfigProto
   * @param device TensorFlow device name; '' selects the CPU without custom kernels
   * @param threads thread count for custom CPU kernels
   * @param tf32 enables TF32 for GPU matmuls and convolutions
   * @param deterministic disables autotuning on the GPU
   * @param ownMib size limit of the custom GPU allocator; if omitted, custom kernels use TensorFlow's allocator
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
   * Runs a TensorFlow op. `consumed` inputs are released, and the op may reuse their buffers. For each output, the
   * result holds its id, its dtype, the index of the input whose buffer it reused (or -1), its rank and its dimensions.
   *
   * The attributes and input count must be valid: TensorFlow's C API aborts the process on some mistakes.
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
  /** Allocates an uninitialized float32 tensor. */
  empty(context: Context, elements: number): TensorId;
  /** See `Engine.send`. Returns a ticket for the copy, or 0 if it has already completed. */
  send(context: Context, tensor: TensorId, first: number, into: Float32Array): number;
  arrived(context: Context, ticket: number): boolean;
  wait(context: Context, ticket: number): void;
  /** Pins or unpins host memory. */
  pin(context: Context, memory: HostData, locked: boolean): void;
  /** Returns the tag of an update that encountered a non-finite gradient, or 0. */
  failed(context: Context): number;
  /** GPU memory in bytes: in use, peak, limit, largest allocation, reserved. `reset` also resets the peak. */
  memory(context: Context, reset: boolean): [number, number, number, number, number];
  trim(context: Context): void;
  /** Returns the GPU name and NCCL version. All-reduce calls are GPU only; NCCL errors have the code ABORTED. */
  allReduceNames(context: Context): [device: string, library: string];
  /** Writes 256 bytes. Needs no GPU. */
  allReduceUniqueId(into: Uint8Array): void;
  /** Blocks until all ranks have connected. A background thread polls `cancelled` until {@link allReduceClose}. */
  allReduceConnect(
    context: Context,
    uniqueId: Uint8Array,
    rank: number,
    worldSize: number,
    cancelled: Int32Array,
    timeoutMs: number,
  ): void;
  /** See `encodePlan` for `plan`. `urgent` and `bulk` are receive buffers, which must stay live until the next plan. */
  allReducePrepare(context: Context, plan: Float64Array, urgent: TensorId, bulk: TensorId, opensWindows: boolean): void;
  /** `parts` holds flattened (tensor, source offset, offset in `into`, length) tuples, counted in elements. */
  allReducePack(context: Context, parts: Float64Array, into: TensorId): void;
  /** If `isTimed`, returns the timing marks for the start and end of the bucket's all-reduce. */
  allReduceStart(
    context: Context,
    bucket: number,
    tensor: TensorId,
    first: number,
    isTimed: boolean,
  ): readonly number[] | undefined;
  allReduceJoin(context: Context, bucket: number): void;
  /** Milliseconds that the GPU has stalled on other ranks since the last call. */
  allReduceWaited(context: Context): number;
  /** Throws ABORTED, CANCELLED or DEADLINE_EXCEEDED if the all-reduce has failed. */
  allReduceCheck(context: Context): void;
  /** Whether ranks on one host currently reduce through peer-to-peer memory windows. */
  allReduceHasWindows(context: Context): boolean;
  allReduceClose(context: Context): void;
  /** See `Diagnostics.mark`. */
  mark(context: Context): number;
  between(context: Context, from: number, to: number): number;
  clearMarks(context: Context): void;
  bytes(context: Context, tensor: TensorId): number;
  address(context: Context, tensor: TensorId): number;
  /** GPU only. Mean cross-entropy of logits and int32 labels. Returns 0 if the labels are on the host. */
  crossEntropy(context: Context, logits: TensorId, labels: TensorId): TensorId;
  /** Gradient of {@link crossEntropy} with respect to the logits. Returns 0 if the labels are on the host. */
  crossEntropyGrad(context: Context, dy: TensorId, logits: TensorId, labels: TensorId): TensorId;
  /**
   * @param window height, width, vertical stride, horizontal stride, top padding, left padding
   * @param size output height and width
   */
  maxPool(context: Context, image: TensorId, window: readonly number[], size: readonly number[]): TensorId;
  /** `window` as in maxPool. */
  maxPoolGrad(context: Context, image: TensorId, dy: TensorId, window: readonly number[], floor: number): TensorId;
  /** GPU only. Adds a bias along an axis in place, with an optional ReLU. */
  addBias(context: Context, tensor: TensorId, bias: TensorId, relu: boolean, axis: number): void;
  /** GPU only. Sums over all axes except `axis`. */
  planeSums(context: Context, tensor: TensorId, axis: number): TensorId;
  /** Matmul. Returns 0 to fall back to TensorFlow. */
  multiply(context: Context, a: TensorId, b: TensorId, transposeA: boolean, transposeB: boolean): TensorId;
  /** GPU only. See custom-ops.ts for `op`. `b` is a scalar or has the size of `a`; pass 0 for unary ops. */
  elementwise(context: Context, op: number, a: TensorId, b: TensorId): TensorId;
  /** See `ConvolutionChoices.convolver`. */
  convolver(context: Context): string;
  /** Registers a convolution descriptor (see addon/convolution.h) and returns its id. */
  prepareConvolution(context: Context, numbers: readonly number[]): number;
  /**
   * Returns flattened (milliseconds, workspace bytes, algorithm) triples, fastest first. Empty if the convolution falls
   * back to TensorFlow.
   */
  convolutionCosts(context: Context, convolution: number): number[];
  /**
   * Computes a convolution or one of its gradients. (`a`, `b`) is (image, filter), (dy, filter) or (image, dy).
   * `algorithm` comes from {@link convolutionCosts}, or is -1 for the fastest. Returns 0 to fall back to TensorFlow.
   */
  convolve(context: Context, convolution: number, a: TensorId, b: TensorId, algorithm: number): TensorId;
  /** CPU only. Fused convolution, bias and ReLU for small inputs. See {@link maxPool} for `window` and `size`. */
  smallConvolution(
    context: Context,
    x: TensorId,
    filter: TensorId,
    window: readonly number[],
    size: readonly number[],
    relu: boolean,
    bias?: TensorId,
  ): TensorId;
  /** CPU only, stride 1 only. `size` is the input height and width. */
  smallConvolutionInputGrad(
    context: Context,
    dy: TensorId,
    filter: TensorId,
    window: readonly number[],
    size: readonly number[],
  ): TensorId;
  /** CPU only. */
  smallConvolutionFilterGrad(context: Context, x: TensorId, dy: TensorId, window: readonly number[]): TensorId;
  /** Number of live tensors. */
  count(context: Context): number;
  /**
   * Applies an optimizer update; see update-request.ts for `request`. The last argument is the reduced gradient, if
   * that is on the host. Returns false for a non-finite gradient, except on a GPU, which reports it later through
   * {@link failed}.
   */
  update(context: Context, request: Float64Array, reduced?: Float32Array): boolean;
  /** GPU only. Generates the same values as `fillUniform` in ../uniform.ts. */
  uniform(context: Context, shape: readonly number[], key: readonly number[], min: number, width: number): TensorId;
  /** GPU only. `dy2` may be 0. */
  reluGrad(context: Context, dy: TensorId, y: TensorId, dy2: TensorId): TensorId;
  /**
   * GPU only. `tensors`: x, gamma, beta, moving mean, moving variance and an optional residual. Returns y, mean,
   * variance, and the updated moving mean and variance.
   */
  batchNorm(
    context: Context,
    tensors: readonly TensorId[],
    epsilon: number,
    relu: boolean,
    momentum: number,
  ): [TensorId, TensorId, TensorId, TensorId, TensorId];
  /** GPU only. `tensors`: dy, x, gamma, beta, mean, variance. Returns dx, dgamma and dbeta. */
  batchNormGrad(
    context: Context,
    tensors: readonly TensorId[],
    epsilon: number,
    relu: boolean,
  ): [TensorId, TensorId, TensorId];
}

/** `code` is a TensorFlow status name. `op` is the failed op, or ''. */
export interface AddonError extends Error {
  code: string;
  op: string;
}

export function isAddonError(error: unknown): error is AddonError {
  return error instanceof Error && 'op' in error && 'code' in error;
}
