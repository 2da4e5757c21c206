import { type ElementRange, rangeOf } from '../checkpoint/shards.ts';
import { chunkBytes, mapTensors, type StateLayout } from '../checkpoint/state-buffer.ts';
import { dequantizeBlocks, dequantizeNf4, isStack, nf4BlockSize, nf4Runs, nf4Shape } from '../engine/nf4.ts';
import { elementsOf } from '../engine/tensor.ts';
import { quantizedShapes } from '../program/pretrained.ts';
import type { WeightMatch } from './initial-weights.ts';
import type { TrainedModel } from './layers-format.ts';
import { type ModelTensor, readTensor, type SourceTensor } from './source-tensor.ts';

/*
 * The state holds the frozen matrices of QLoRA in NF4, and model files hold them as floats. They are converted while
 * they are read.
 */

/**
 * Calls `match` with the shapes of the matrices, and marks what it finds for them to be quantized.
 * @param shapes see {@link quantizedShapes}
 */
export async function matchQuantized(
  layout: StateLayout,
  shapes: ReadonlyMap<string, readonly number[]>,
  match: (layout: StateLayout) => WeightMatch | Promise<WeightMatch>,
): Promise<WeightMatch> {
  const found = await match(mapTensors(layout, (each) => ({ ...each, shape: shapes.get(each.name) ?? each.shape })));
  const sources = [...found.sources].map(
    ([name, each]) => [name, shapes.has(name) ? { ...each, isQuantized: true } : each] as const,
  );
  return { ...found, sources: new Map(sources) };
}

/**
 * The weights that training has used, which differ from the pretrained ones by the error of quantization.
 * @param kept the names of the matrices that stay in NF4
 */
export function dequantized(model: TrainedModel, kept: Iterable<string> = []): TrainedModel {
  const shapes = quantizedShapes(model.layers.pretrained);
  for (const name of kept) shapes.delete(name);
  const tensors = [...model.tensors].map(([name, tensor]) => {
    const shape = shapes.get(name);
    return [name, shape ? { ...originOf(tensor), ...asFloats(tensor, shape) } : tensor] as const;
  });
  return { ...model, tensors: new Map(tensors) };
}

const originOf = ({ isOfBaseModel }: SourceTensor) => isOfBaseModel && { isOfBaseModel };

function asFloats(source: ModelTensor, shape: readonly number[]): ModelTensor {
  if (isStack(shape)) return stackAsFloats(source, shape);
  async function* chunks(range?: ElementRange) {
    const values = new Float32Array(elementsOf(source.shape));
    await readTensor(source, values);
    yield dequantizeNf4(values, shape).subarray(range?.first, range?.end);
  }
  return { name: source.name, shape, chunks, ranges: () => [rangeOf({ shape })] };
}

/** A stack of experts may have gigabytes, so it is read in runs of blocks. */
function stackAsFloats(source: ModelTensor, shape: readonly number[]): ModelTensor {
  const elements = elementsOf(shape);
  async function* chunks({ first, end }: ElementRange = { first: 0, end: elements }) {
    for (let start = first - (first % nf4BlockSize); start < end; start += chunkBytes / 4) {
      const length = Math.min(chunkBytes / 4, end - start);
      const packed = new Float32Array(elementsOf(nf4Shape([length])));
      for (const run of nf4Runs(elements, start, start + length))
        await readTensor(source, packed.subarray(run.from, run.from + run.length), run.to);
      yield dequantizeBlocks(packed, length).subarray(Math.max(0, first - start));
    }
  }
  return { name: source.name, shape, chunks };
}
