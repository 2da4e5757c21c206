import type { TensorType } from './computation.ts';
import type { EngineSettings } from './engine.ts';
import { elementsOf } from './tensor.ts';

export interface AttentionTarget extends Omit<EngineSettings, 'device'> {
  /** For example 9.0. It is 0 on the CPU. */
  computeCapability: number;
  /** The error message, if cuDNN has already refused to compile the attention. */
  cudnnRefusal?: string | undefined;
  /** Set if XLA compiles without the GPU, and so cannot ask cuDNN for the size of its workspace. */
  isDeviceless?: boolean;
}

/** `q` is [B, T, H, D] and `k` is [B, S, Hkv, D]. `mask` hides keys, and `positions` separates packed documents. */
export type AttentionShapes = Record<'q' | 'k', TensorType> & Partial<Record<'mask' | 'positions', TensorType>>;

/** The attention kernel. cuDNN hides keys either by offsets, which skip the hidden scores, or by adding a bias. */
export type AttentionChoice =
  | { kernel: 'cudnn'; masking: 'none' | 'bias' | 'offsets' }
  | { kernel: 'plain'; reason: string };

/** Starts the note that tells the user about plain attention on a GPU. */
export const attentionFallback = "attention falls back from cuDNN's fused kernel to ops that take more time and memory";

/**
 * Chooses the kernel of an attention and its gradient on a GPU. cuDNN cannot be asked when compiling without a GPU, so
 * the rules are written out here. Each rule names which of these sources it comes from:
 *
 * - cuDNN frontend 1.18: `sdpa_support_surface.h`, and `CompositeSDPABackwardNode::pre_validate_node`.
 * - JAX 0.11.2: `check_is_flash_attention`, which guards the same custom calls of XLA.
 * - PyTorch 2.11: `check_cudnn_tensor_shapes`.
 */
export function chooseAttention(
  { q, k, mask, positions }: AttentionShapes,
  { window, maxDocuments }: { window?: number | undefined; maxDocuments?: number | undefined },
  { computeCapability, precision, deterministic, cudnnRefusal }: AttentionTarget,
): AttentionChoice {
  const plain = (reason: string) => ({ kernel: 'plain', reason }) as const;
  const queries = q.shape[1]!;
  const keys = k.shape[1]!;
  const headSize = q.shape[3]!;
  const isHopper = Math.floor(computeCapability) === 9;
  // The frontend requires Ampere or newer, and 16-bit inputs.
  if (computeCapability < 8)
    return plain(`it needs compute capability 8.0, and this GPU has ${computeCapability.toFixed(1)}`);
  if (precision !== 'bfloat16') return plain('it needs training.precision BFloat16');
  // The frontend allows a head size above 128 only in Hopper's backward pass, although JAX allows 256 on Blackwell too.
  const maxHeadSize = isHopper ? 256 : 128;
  if (headSize % 8 !== 0 || headSize > maxHeadSize)
    return plain(`the head size must be a multiple of 8 and at most ${maxHeadSize}, but is ${headSize}`);
  // PyTorch does not use cuDNN for a key length of 1. For a query length of 1, cuDNN selects its decoding kernels.
  if (queries === 1 || keys === 1) return plain('it needs more than one query and key');
  if (cudnnRefusal !== undefined) return plain(`cuDNN refused it: ${cudnnRefusal}`);

  if (mask === undefined && positions === undefined) {
    // This rule comes from the cuDNN frontend.
    if (window !== undefined && queries > keys) return plain('a sliding window needs at least as many keys as queries');
    return { kernel: 'cudnn', masking: 'none' };
  }
  // Offsets need Hopper or newer, as in JAX, and must fit in 32 bits. Deterministic jobs avoid offsets, because the
  // deterministic backward pass may store T² scores for each document.
  const takesOffsets = computeCapability >= 9 && !deterministic && elementsOf(q.shape) < 2 ** 31;
  if (mask === undefined && maxDocuments !== undefined && takesOffsets) return { kernel: 'cudnn', masking: 'offsets' };
  // JAX requires even lengths with a bias. Hopper is exempt, because the GPU tests pass with odd lengths on an H200.
  if (!isHopper && (queries % 2 !== 0 || keys % 2 !== 0))
    return plain(`with a mask or packing, the sequence lengths must be even, but are ${queries} and ${keys}`);
  return { kernel: 'cudnn', masking: 'bias' };
}

/**
 * The workspace of cuDNN's backward pass. It holds dq in float32, and with grouped queries dk and dv for each query
 * head. With offsets, cuDNN sizes it as if each document filled a sample.
 * @param documentsPerSample 1 without offsets
 */
export function cudnnWorkspaceBytes({ q, k }: AttentionShapes, documentsPerSample: number): number {
  const hasGroupedQueries = q.shape[2] !== k.shape[2];
  return documentsPerSample * elementsOf(q.shape) * (hasGroupedQueries ? 8 : 4);
}
