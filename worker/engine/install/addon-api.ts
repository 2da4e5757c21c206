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

/** The compiled addon's exports (addon/node/binding.cc). All may throw {@link AddonError}. */
export interface Addon {
  version(): string;
  /**
   * @param config a serialized TensorFlow ConfigProto
   * @param threads thread count for custom kernels
   */
  createContext(config: Uint8Array, threads: number): Context;
  /** Releases the context with all its tensors. */
  destroyContext(context: Context): void;
  create(context: Context, type: number, shape: readonly number[], data: HostData): TensorId;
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
  /** See `Engine.send`. */
  send(context: Context, tensor: TensorId, first: number, into: Float32Array): void;
  bytes(context: Context, tensor: TensorId): number;
  address(context: Context, tensor: TensorId): number;
  /**
   * @param window height, width, vertical stride, horizontal stride, top padding, left padding
   * @param size output height and width
   */
  maxPool(context: Context, image: TensorId, window: readonly number[], size: readonly number[]): TensorId;
  /** `window` as in maxPool. */
  maxPoolGrad(context: Context, image: TensorId, dy: TensorId, window: readonly number[], floor: number): TensorId;
  /** Fused convolution, bias and ReLU for small inputs. See {@link maxPool} for `window` and `size`. */
  smallConvolution(
    context: Context,
    x: TensorId,
    filter: TensorId,
    window: readonly number[],
    size: readonly number[],
    relu: boolean,
    bias?: TensorId,
  ): TensorId;
  /** Stride 1 only. `size` is the input height and width. */
  smallConvolutionInputGrad(
    context: Context,
    dy: TensorId,
    filter: TensorId,
    window: readonly number[],
    size: readonly number[],
  ): TensorId;
  smallConvolutionFilterGrad(context: Context, x: TensorId, dy: TensorId, window: readonly number[]): TensorId;
  /** Number of live tensors. */
  count(context: Context): number;
  /**
   * Applies an optimizer update; see update-request.ts for `request`. The last argument is the reduced gradient, if
   * that is not a tensor. Returns false for a non-finite gradient.
   */
  update(context: Context, request: Float64Array, reduced?: Float32Array): boolean;
}

/** `code` is a TensorFlow status name. `op` is the failed op, or ''. */
export interface AddonError extends Error {
  code: string;
  op: string;
}

export function isAddonError(error: unknown): error is AddonError {
  return error instanceof Error && 'op' in error && 'code' in error;
}
