import type { ImageFormat } from './formats.ts';
import type { KernelCall } from './kernel-call.ts';

/** One way to compute a convolution, as measured on this GPU. */
export interface Algorithm {
  /** Stands for the same algorithm on all engines whose {@link ConvolutionChoices.convolver} is the same. */
  number: number;
  milliseconds: number;
  workspaceBytes: number;
}

/** How a GPU can compute convolutions: in which layouts of memory, and by which algorithms of cuDNN. */
export interface ConvolutionChoices {
  /** The formats of images among which can be chosen, the usual one first. If there are none, graphs stay as they were captured. */
  readonly imageFormats: readonly ImageFormat[];
  /** The GPU, library and precision for which the numbers of algorithms are valid, such as 'NVIDIA H200, cuDNN 9.19.0, TF32'. */
  readonly convolver: string;
  /**
   * Algorithms for a convolution, fastest first. Other kernels have none. The first call measures them. The attributes `algorithm` and
   * `workspaceBytes` of a kernel call say which one is used. Without them it is the fastest.
   */
  algorithms(call: KernelCall, shapes: (tensor: number) => { shape: readonly number[] }): readonly Algorithm[];
}
