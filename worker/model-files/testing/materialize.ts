import { elementsOf } from '../../engine/tensor.ts';
import type { StateTensor } from '../../graph/saved-model.ts';
import { readTensor, type SourceTensor } from '../source-tensor.ts';

export async function materialize(source: SourceTensor): Promise<StateTensor> {
  const data = new Float32Array(elementsOf(source.shape));
  await readTensor(source, data);
  return { name: source.name, shape: source.shape, data };
}
