import { mkdirSync, writeFileSync } from 'node:fs';
import { safetensorsHeader } from '../../../checkpoint/format.ts';
import { byteChunks } from '../../../checkpoint/state-buffer.ts';
import { roundToHalves } from '../../../engine/host-kernels.ts';
import { elementsOf } from '../../../engine/tensor.ts';

/** Writes a Llama whose matrices are all `width` × `width`, except for the embedding. */
export function writeLlama(
  folder: string,
  width: number,
  layers: number,
  storedType: 'F32' | 'BF16' = 'F32',
  vocabSize = 32,
): void {
  const matrices = ['q', 'k', 'v', 'o'].map((name) => `self_attn.${name}`).concat('mlp.gate', 'mlp.up', 'mlp.down');
  const ofLayer = (layer: number) => [
    ...matrices.map((name) => ({ name: `model.layers.${layer}.${name}_proj.weight`, shape: [width, width] })),
    ...['input', 'post_attention'].map((name) => ({
      name: `model.layers.${layer}.${name}_layernorm.weight`,
      shape: [width],
    })),
  ];
  const tensors = [
    { name: 'model.embed_tokens.weight', shape: [vocabSize, width] },
    ...Array.from({ length: layers }, (_, layer) => ofLayer(layer)).flat(),
    { name: 'model.norm.weight', shape: [width] },
  ];
  const count = tensors.reduce((sum, { shape }) => sum + elementsOf(shape), 0);
  const values = new Float32Array(count).map((_, at) => 0.05 * Math.sin(at * (at % 97)));
  const sizes = { hidden_size: width, intermediate_size: width, num_hidden_layers: layers, num_attention_heads: 4 };
  const config = { model_type: 'llama', vocab_size: vocabSize, tie_word_embeddings: true, ...sizes };
  const header = safetensorsHeader(
    tensors.map((tensor) => ({ ...tensor, storedType })),
    {},
  );
  const data = byteChunks(storedType === 'BF16' ? roundToHalves(values, 'bfloat16') : values);
  mkdirSync(folder, { recursive: true });
  writeFileSync(`${folder}/config.json`, JSON.stringify(config));
  writeFileSync(`${folder}/model.safetensors`, Buffer.concat([header, ...data]));
}
