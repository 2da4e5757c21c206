import { wholeTensor } from '../../../checkpoint/shards.ts';
import { elementsOf } from '../../../engine/tensor.ts';
import type { StateTensor } from '../../../graph/saved-model.ts';
import { loadReads, planReads } from '../sharded-reading.ts';
import type { SourceTensor } from '../source-tensor.ts';

export async function materialize(source: SourceTensor): Promise<StateTensor> {
  const tensor = { name: source.name, shape: source.shape, data: new Float32Array(elementsOf(source.shape)) };
  await loadReads(planReads([source], wholeTensor), { targets: [tensor] });
  return tensor;
}
