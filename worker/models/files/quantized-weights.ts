import { rangeOf } from '../../checkpoint/shards.ts';
import { mapTensors, type StateLayout } from '../../checkpoint/state-buffer.ts';
import { dequantizeNf4, isStack, nf4BlockSize, nf4Runs, nf4Shape } from '../../engine/nf4.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { quantizedShapes } from '../../program/pretrained.ts';
import type { WeightMatch } from './initial-weights.ts';
import type { TrainedModel } from './layers-format.ts';
import { type ModelTensor, readTensor, type SourceTensor, type StreamedTensor } from './source-tensor.ts';
import { inParts, transposed } from './weight-edits.ts';

/*
 * With QLoRA, the training state holds frozen matrices in NF4, but model files hold them as floats. These functions
 * convert the matrices while reading them.
 */

/**
 * Matches the tensors in model files to a model that has NF4 weights. `match` sees each NF4 weight with its unquantized
 * shape. If a tensor matches an NF4 weight, it is marked so that loading quantizes it.
 * @param shapes see {@link quantizedShapes}
 */
export function matchQuantized(
  layout: StateLayout,
  shapes: ReadonlyMap<string, readonly number[]>,
  match: (layout: StateLayout) => WeightMatch,
): WeightMatch {
  const found = match(mapTensors(layout, (each) => ({ ...each, shape: shapes.get(each.name) ?? each.shape })));
  const sources = [...found.sources].map(
    ([name, each]) => [name, shapes.has(name) ? { ...each, isQuantized: true } : each] as const,
  );
  return { ...found, sources: new Map(sources) };
}

/** Dequantizes the NF4 weights. The result is what training used, not the pretrained values before quantization. */
export function dequantized(model: TrainedModel): TrainedModel {
  const shapes = quantizedShapes(model.layers.pretrained);
  const tensors = [...model.tensors].map(([name, tensor]) => {
    const shape = shapes.get(name);
    return [name, shape ? { ...originOf(tensor), ...asFloats(tensor, shape) } : tensor] as const;
  });
  return { ...model, tensors: new Map(tensors) };
}

const originOf = ({ isOfBaseModel }: SourceTensor) => isOfBaseModel && { isOfBaseModel };

function asFloats(source: ModelTensor, shape: readonly number[]): StreamedTensor {
  if (isStack(shape)) return inNf4Order(source, shape);
  const ordered = inNf4Order(source, shape.toReversed());
  return { ...transposed(ordered), inPyTorchOrder: async () => ordered, ranges: () => [rangeOf({ shape })] };
}

/** Dequantizes an NF4 tensor in chunks, because a tensor that holds all experts of a layer can take gigabytes. */
function inNf4Order(source: ModelTensor, shape: readonly number[]): StreamedTensor {
  return inParts({ name: source.name, shape }, nf4BlockSize, async (values, first) => {
    const packed = new Float32Array(elementsOf(nf4Shape([values.length])));
    for (const run of nf4Runs(elementsOf(shape), first, first + values.length))
      await readTensor(source, packed.subarray(run.from, run.from + run.length), run.to);
    dequantizeNf4(packed, values);
  });
}
