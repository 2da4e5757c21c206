import type { ImageFormat } from './formats.ts';
import type { KernelCall } from './kernel-call.ts';

/** A convolution algorithm, benchmarked on this GPU. */
export interface Algorithm {
  /** Identifies the algorithm across engines with the same {@link ConvolutionChoices.convolver}. */
  number: number;
  milliseconds: number;
  workspaceBytes: number;
}

/** The memory layouts and cuDNN algorithms available for convolutions on a GPU. */
export interface ConvolutionChoices {
  /** Supported image formats, default first. If empty, graphs keep their captured layout. */
  readonly imageFormats: readonly ImageFormat[];
  /** The GPU, library and precision that algorithm numbers refer to, such as 'NVIDIA H200, cuDNN 9.19.0, TF32'. */
  readonly convolver: string;
  /**
   * Returns a convolution's algorithms, fastest first, benchmarking them on the first call. Empty for other kernels. A
   * kernel call selects one with its `algorithm` and `workspaceBytes` attributes; the default is the fastest.
   */
  algorithms(call: KernelCall, shapes: (tensor: number) => { shape: readonly number[] }): readonly Algorithm[];
}
