import { z } from 'zod';

/** How a training computes its convolutions on a GPU. One that is restarted ends with the same bits only if it goes on so. */
export const convolutions = z.strictObject({
  /** See ConvolutionChoices.convolver: the GPU for which the numbers of algorithms are valid. */
  convolver: z.string().max(1000),
  /** Order of the axes of images in memory. */
  images: z.enum(['NHWC', 'NCHW']),
  /** Of each node that is a convolution, in a graph that is laid out for `images`. */
  nodes: z
    .array(z.strictObject({ node: z.int().min(0), algorithm: z.int().min(0), workspaceBytes: z.int().min(0) }))
    .max(100_000),
});
export type Convolutions = z.output<typeof convolutions>;
