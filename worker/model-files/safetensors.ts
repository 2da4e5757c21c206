import { safetensorsHeader } from '../checkpoint/format.ts';
import type { ModelFile, TrainedModel } from './layers-format.ts';

/** A model's weights as a safetensors file, without the state of an optimizer. */
export function safetensorsFile({ layers, tensors }: TrainedModel): ModelFile {
  const weights = layers.weights.flatMap(({ name }) => tensors.get(name) ?? []);
  const data = weights.map(
    (tensor) => new Uint8Array(tensor.data.buffer, tensor.data.byteOffset, tensor.data.byteLength),
  );
  return { name: 'model.safetensors', chunks: [safetensorsHeader(weights, { format: 'hayate' }), ...data] };
}
