import { z } from 'zod';

/** The GPU convolution algorithms of a run. A restarted run must reuse them to stay bitwise identical. */
export const convolutions = z.strictObject({
  /** Identifies the GPU for which the algorithm IDs are valid. */
  convolver: z.string().max(1000),
  /** Memory layout of image tensors. */
  images: z.enum(['NHWC', 'NCHW']),
  /** One entry per convolution node of the graph built for that layout. */
  nodes: z
    .array(z.strictObject({ node: z.int().min(0), algorithm: z.int().min(0), workspaceBytes: z.int().min(0) }))
    .max(100_000),
});
export type Convolutions = z.output<typeof convolutions>;
