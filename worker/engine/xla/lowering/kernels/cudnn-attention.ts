import { cudnnWorkspaceBytes } from '../../../attention-choice.ts';
import type { TensorType } from '../../../computation.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import { broadcast, layoutText, rowMajorLayout, select, sizeOf, transpose } from '../stablehlo/ops.ts';
import { convert, f32 } from '../stablehlo/types.ts';
import type { Inputs, Target } from './lowering.ts';
import type { PackedDocuments } from './packed-documents.ts';

/** q is [B, T, H, D]; k and v are [B, S, Hkv, D]. `bias` is added to the scaled scores and broadcasts to [B, T, S]. */
export type AttentionOperands = Inputs<'q' | 'k' | 'v'> & {
  bias: Tensor | undefined;
  /** Keeps causal attention within each document of a packed sequence, without needing a mask. Requires cuDNN. */
  documents?: PackedDocuments;
  causal: boolean;
  /** The sliding window of causal attention: each token attends to at most this many tokens, including itself. */
  window: number | undefined;
  scale: number;
};

/** y and dy are [B, T, H, D], and logSumExp is [B, H, T]. */
export type BackwardOperands = Inputs<'y' | 'dy' | 'logSumExp'>;

const bf16 = (x: Tensor) => convert(x, 'bf16');

/** Broadcasts the bias to its full shape. cuDNN accepts a bias of [B, 1, 1, S], but then computes wrong results. */
function biasOperands({ q, k, bias }: AttentionOperands): Tensor[] {
  return bias === undefined ? [] : [broadcast(bf16(bias), [sizeOf(q, 0), 1, sizeOf(q, 1), sizeOf(k, 1)], [0, 2, 3])];
}

function documentOperands({ q, k, documents }: AttentionOperands): Tensor[] {
  if (documents === undefined) return [];
  return [documents.lengths(), documents.lengths(), documents.offsetsIn(q), documents.offsetsIn(k)];
}

function headsFirst(x: Tensor): TensorType {
  return { shape: [0, 2, 1, 3].map((axis) => sizeOf(x, axis)), type: 'bf16' };
}

const workspace = (bytes: number): TensorType => ({ shape: [bytes], type: 'ui8' });

function dotDimensions(lhsContracting: number, rhsContracting: number, lhsHeads: number) {
  return {
    lhs_contracting_dimensions: [lhsContracting],
    rhs_contracting_dimensions: [rhsContracting],
    lhs_batch_dimensions: [0, lhsHeads],
    rhs_batch_dimensions: [0, 2],
  };
}

/** Returns y and logSumExp. */
export function cudnnAttention(attention: AttentionOperands): Tensor[] {
  const { q, k, documents } = attention;
  // If the batch has too many packed documents, set `v` to NaN so that the output is NaN. Otherwise cuDNN would
  // silently skip the extra documents and leave their output uninitialized.
  const v = documents ? select(documents.overflows(), NaN, attention.v) : attention.v;
  const operands = [...[q, k, v].map(bf16), ...biasOperands(attention), ...documentOperands(attention)];
  const sequences = sizeOf(q, 0) * (documents?.perSample ?? 1);
  const statistics: TensorType = { shape: [sequences, sizeOf(q, 2), sizeOf(q, 1)], type: 'f32' };
  const [y, logSumExp] = customCall('Softmax', attention, operands, [headsFirst(q), statistics, workspace(0)], {
    bmm1_dot_dimension_numbers: dotDimensions(3, 3, 2),
    bmm2_dot_dimension_numbers: dotDimensions(3, 1, 1),
  }) as [Tensor, Tensor];
  return [y, documents?.toSamples(logSumExp) ?? logSumExp];
}

/** Returns dq, dk and dv. */
export function cudnnAttentionGrad(
  attention: AttentionOperands,
  { y, dy, logSumExp }: BackwardOperands,
  target: Target,
): Tensor[] {
  const { deterministic, isDeviceless } = target;
  const { q, k, v, documents } = attention;
  const operands = [
    ...[q, k, v].map(bf16),
    f32(documents?.toDocuments(logSumExp) ?? logSumExp),
    bf16(dy),
    ...biasOperands(attention),
    bf16(y),
    ...documentOperands(attention),
  ];
  // With a GPU, XLA asks cuDNN for the workspace size, so pass 0. When compiling without a GPU, compute the size here.
  const workspaceBytes = isDeviceless ? cudnnWorkspaceBytes({ q, k }, documents?.perSample ?? 1, target) : 0;
  const results = [...[q, k, v].map(headsFirst), workspace(workspaceBytes)];
  return customCall('SoftmaxBackward', attention, operands, results, {
    // Set force_deterministic explicitly instead of letting XLA set it. If several attention calls are identical, XLA
    // would set the flag on only one of the calls, and would then fail.
    ...(deterministic && { force_deterministic: true }),
    bmm1_grad_gemm1_dot_dimension_numbers: dotDimensions(2, 1, 1),
    bmm1_grad_gemm2_dot_dimension_numbers: dotDimensions(3, 1, 1),
    bmm2_grad_gemm1_dot_dimension_numbers: dotDimensions(2, 1, 1),
    bmm2_grad_gemm2_dot_dimension_numbers: dotDimensions(3, 3, 2),
  });
}

/**
 * Calls cuDNN attention through XLA's CudnnfMHABackendConfig. The interface is unstable: retest it after XLA updates.
 * @param types the result types, followed by the workspace's type. The workspace is not returned.
 */
function customCall(
  pass: string,
  { q, k, bias, documents, causal, window, scale }: AttentionOperands,
  operands: readonly Tensor[],
  types: readonly TensorType[],
  dots: object,
): Tensor[] {
  const unpackedMask = causal ? 'CAUSAL' : 'NO_MASK';
  const config = {
    algorithm: { math_type: 'TENSOR_OP_MATH', is_cudnn_frontend: true, workspace_size: 0 },
    fmha_scale: scale,
    is_flash_attention: true,
    mask_type: documents ? 'PADDING_CAUSAL' : unpackedMask,
    ...(window !== undefined && { sliding_window_length: window }),
    max_seg_per_batch: documents?.perSample ?? 1,
    intermediate_tensor_shape: {
      element_type: 'BF16',
      dimensions: headsFirst(q).shape.with(3, sizeOf(k, 1)),
      layout: { minor_to_major: [3, 2, 1, 0] },
      is_dynamic_dimension: [false, false, false, false],
    },
    ...dots,
  };
  const results = q.builder.variadic('custom_call', operands, types, {
    call_target_name: `"__cudnn$fmha${bias === undefined ? '' : 'ScaleBias'}${pass}"`,
    api_version: '2 : i32',
    backend_config: JSON.stringify(JSON.stringify({ cudnn_fmha_backend_config: config })),
    operand_layouts: `[${operands.map(rowMajorLayout).join()}]`,
    // Store the [B, H, T, D] results in the memory order [B, T, H, D], so that transposing them costs nothing.
    result_layouts: `[${types.map((type) => (type.shape.length === 4 ? layoutText([3, 1, 2, 0]) : rowMajorLayout(type))).join()}]`,
  });
  return results.slice(0, -1).map((result) => (result.shape.length === 4 ? transpose(result, [0, 2, 1, 3]) : result));
}
