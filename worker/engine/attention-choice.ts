import type { TensorType } from './computation.ts';
import type { EngineSettings } from './engine.ts';
import { elementsOf } from './tensor.ts';

export interface AttentionTarget extends Omit<EngineSettings, 'device'> {
  /** The CUDA compute capability, such as 9.0. It is 0 on the CPU. */
  computeCapability: number;
  /** The error message, if cuDNN has already refused to compile the attention. */
  cudnnRefusal?: string | undefined;
  /** Set if XLA compiles without a GPU. XLA then cannot query the size of cuDNN's workspace. */
  isDeviceless?: boolean;
}

/** `q` is [B, T, H, D] and `k` is [B, S, Hkv, D]. `mask` hides keys, and `positions` separates packed documents. */
export type AttentionShapes = Record<'q' | 'k', TensorType> & Partial<Record<'mask' | 'positions', TensorType>>;

/**
 * The chosen attention kernel. `masking` says how cuDNN hides keys. With `bias`, cuDNN adds a mask to the attention
 * scores. With `offsets`, cuDNN is told where each packed document starts, and skips the keys of other documents.
 */
export type AttentionChoice =
  | { kernel: 'cudnn'; masking: 'none' | 'bias' | 'offsets' }
  | { kernel: 'plain'; reason: string };

const isHopperGpu = (computeCapability: number) => Math.floor(computeCapability) === 9;

/** Fewer scores fit in a CPU's cache, and the allocator reuses their memory. */
const minLoopedScores = 2 ** 22;

/**
 * Whether a CPU computes attention for one sample after another. The scores of a whole batch would need fresh memory
 * in each call, and the operating system takes longer to clear it than the softmax takes.
 */
export function attendsBySample({ q, k }: AttentionShapes): boolean {
  return q.shape[0]! > 1 && elementsOf(q.shape.slice(0, 3)) * k.shape[1]! >= minLoopedScores;
}

/** The scores of all heads of such a tile stay in a core's cache. */
export const tileTokens = 64;

/**
 * Whether a CPU skips the pairs of tokens that belong to different rows of an encoder's samples. It then holds the
 * scores of only one pair of tiles. See xla/lowering/kernels/attention-tiles.ts.
 */
export function attendsInTiles(
  { q, positions, sinks, firstQuery }: AttentionShapes & { sinks?: unknown; firstQuery?: unknown },
  isCausal: boolean,
): boolean {
  const isWhole = sinks === undefined && firstQuery === undefined;
  return !isCausal && positions !== undefined && isWhole && q.shape[1]! > 2 * tileTokens;
}

/** The start of the note that the user sees if a GPU cannot use fused attention. */
export const attentionFallback = "attention falls back from cuDNN's fused kernel to ops that take more time and memory";

/**
 * Chooses the GPU kernel for an attention op and its gradient. cuDNN cannot be queried when compiling without a GPU, so
 * its requirements are written out here. The comment on each requirement names one of these sources:
 *
 * - cuDNN frontend 1.18: `sdpa_support_surface.h`, and `CompositeSDPABackwardNode::pre_validate_node`.
 * - JAX 0.11.2: `check_is_flash_attention`. JAX uses the same XLA custom calls as this engine.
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
  const isHopper = isHopperGpu(computeCapability);
  // The cuDNN frontend requires Ampere or newer, and 16-bit inputs.
  if (computeCapability < 8)
    return plain(`it needs compute capability 8.0, and this GPU has ${computeCapability.toFixed(1)}`);
  if (precision !== 'bfloat16') return plain('it needs training.precision BFloat16');
  // Follow the cuDNN frontend, whose backward pass allows head sizes above 128 only on Hopper. JAX is less strict.
  const maxHeadSize = isHopper ? 256 : 128;
  if (headSize % 8 !== 0 || headSize > maxHeadSize)
    return plain(`the head size must be a multiple of 8 and at most ${maxHeadSize}, but is ${headSize}`);
  // Do not use cuDNN if there is only one key or only one query. PyTorch also avoids cuDNN for a single key. For a
  // single query, cuDNN would switch to its decoding kernels.
  if (queries === 1 || keys === 1) return plain('it needs more than one query and key');
  if (cudnnRefusal !== undefined) return plain(`cuDNN refused it: ${cudnnRefusal}`);

  if (mask === undefined && positions === undefined) {
    // This rule comes from the cuDNN frontend.
    if (window !== undefined && queries > keys) return plain('a sliding window needs at least as many keys as queries');
    return { kernel: 'cudnn', masking: 'none' };
  }
  // Masking with document offsets needs Hopper or newer, as in JAX, and the offsets must fit in 32 bits. Deterministic
  // jobs avoid offsets, because the deterministic backward pass may store T² scores for each document.
  const takesOffsets = computeCapability >= 9 && !deterministic && elementsOf(q.shape) < 2 ** 31;
  if (mask === undefined && maxDocuments !== undefined && takesOffsets) return { kernel: 'cudnn', masking: 'offsets' };
  // JAX requires even sequence lengths with a bias. Hopper is exempt, because odd lengths pass tests on an H200.
  if (!isHopper && (queries % 2 !== 0 || keys % 2 !== 0))
    return plain(`with a mask or packing, the sequence lengths must be even, but are ${queries} and ${keys}`);
  if (isHopper && mayReturnNanWithMask(keys))
    return plain(`with a mask or packing, cuDNN can return NaN for the sequence length ${keys}; use ${keys + 8}`);
  return { kernel: 'cudnn', masking: 'bias' };
}

/**
 * With a bias, cuDNN's backward kernel for Hopper does not mask the padding of a half-filled last tile of 128 keys. The
 * gradient of a query is then NaN if all its scores are below -88.7 (pytorch/pytorch#196678).
 */
export function mayReturnNanWithMask(keys: number): boolean {
  return keys % 128 === 64;
}

/** cuDNN stores scores for a multiple of this many queries and keys. */
const scoreTile = 64;

/**
 * Estimates the workspace of cuDNN's backward pass. The workspace holds dq in float32. With grouped-query attention, it
 * also holds dk and dv for each query head. cuDNN reserves a whole sample's space for each packed document. On Hopper,
 * the deterministic algorithm also stores the gradient of each score in 16 bits (`use_dp_workspace` in the cuDNN
 * frontend's `scaled_dot_product_flash_attention.h`).
 * @param documentsPerSample 1 unless documents are masked with offsets
 */
export function cudnnWorkspaceBytes(
  { q, k }: AttentionShapes,
  documentsPerSample: number,
  { computeCapability, deterministic }: Pick<AttentionTarget, 'computeCapability' | 'deterministic'>,
): number {
  const hasGroupedQueries = q.shape[2] !== k.shape[2];
  const keysOfQueryHeads = hasGroupedQueries ? elementsOf(q.shape.with(1, k.shape[1]!)) : 0;
  const [samples, queries, heads] = q.shape as [number, number, number];
  const inTiles = (length: number) => scoreTile * Math.ceil(length / scoreTile);
  const storesScores = deterministic === true && isHopperGpu(computeCapability);
  const scores = storesScores ? samples * heads * inTiles(queries) * inTiles(k.shape[1]!) : 0;
  return documentsPerSample * (4 * (elementsOf(q.shape) + keysOfQueryHeads) + 2 * scores);
}
