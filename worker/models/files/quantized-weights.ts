import { rangeOf } from '../../checkpoint/shards.ts';
import { mapTensors, type StateLayout } from '../../checkpoint/state-buffer.ts';
import {
  blockSizeOf,
  dequantize,
  isStack,
  packedRuns,
  packedWords,
  type QuantizedMatrix,
} from '../../engine/quantized-matrix.ts';
import { quantizedMatrices } from '../../program/pretrained.ts';
import type { WeightMatch } from './initial-weights.ts';
import type { TrainedModel } from './layers-format.ts';
import { type ModelTensor, readTensor, type SourceTensor, type StreamedTensor } from './source-tensor.ts';
import { inParts, transposed } from './weight-edits.ts';

/*
 * With `quantization`, the training state holds frozen matrices in FP8 or NF4, but model files hold them as floats.
 * These functions convert the matrices while reading them.
 */

/**
 * Matches the tensors in model files to a model that has quantized weights. `match` sees each such weight with its
 * unquantized shape. If a tensor matches a quantized weight, it is marked so that loading quantizes it.
 * @param matrices see {@link quantizedMatrices}
 */
export function matchQuantized(
  layout: StateLayout,
  matrices: ReadonlyMap<string, QuantizedMatrix>,
  match: (layout: StateLayout) => WeightMatch,
): WeightMatch {
  const found = match(mapTensors(layout, (each) => ({ ...each, shape: matrices.get(each.name)?.shape ?? each.shape })));
  const sources = [...found.sources].map(
    ([name, each]) => [name, matrices.has(name) ? { ...each, quantizedAs: matrices.get(name) } : each] as const,
  );
  return { ...found, sources: new Map(sources) };
}

/** Replaces the quantized weights with the floats that an export adds the adapter to. */
export function dequantized(model: TrainedModel): TrainedModel {
  const matrices = quantizedMatrices(model.layers.pretrained);
  const tensors = [...model.tensors].map(([name, tensor]) => {
    const matrix = matrices.get(name);
    return [name, matrix ? { ...originOf(tensor), ...asFloats(tensor, matrix) } : tensor] as const;
  });
  return { ...model, tensors: new Map(tensors) };
}

const originOf = ({ isOfBaseModel }: SourceTensor) => isOfBaseModel && { isOfBaseModel };

function asFloats(source: ModelTensor, matrix: QuantizedMatrix): StreamedTensor {
  // An adapter learns to make up for the large errors of NF4, so it needs the weights that training used. With FP8, it
  // is served on the published weights, and a merged model should equal that.
  if (matrix.format === 'fp8' && 'unquantized' in source) return source.unquantized;
  const { shape } = matrix;
  const ordered = inPyTorchOrder(source, matrix);
  if (isStack(shape)) return ordered;
  return { ...transposed(ordered), inPyTorchOrder: async () => ordered, ranges: () => [rangeOf({ shape })] };
}

/** Dequantizes a tensor in chunks, because a tensor that holds all experts of a layer can take gigabytes. */
function inPyTorchOrder(source: ModelTensor, matrix: QuantizedMatrix): StreamedTensor {
  const shape = isStack(matrix.shape) ? matrix.shape : matrix.shape.toReversed();
  return inParts({ name: source.name, shape }, blockSizeOf(matrix), async (values, first) => {
    const packed = new Float32Array(packedWords(matrix, values.length));
    for (const run of packedRuns(matrix, first, first + values.length))
      await readTensor(source, packed.subarray(run.from, run.from + run.length), run.to);
    dequantize(matrix, packed, values);
  });
}
