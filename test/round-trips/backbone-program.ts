import { defineTraining, fromPretrained } from 'hayate';
import { z } from 'zod';

const parameters = z.object({ model: z.string(), length: z.int(), outputs: z.int(), hasLora: z.boolean() });

const sines = (length: number) => Float32Array.from({ length }, (_, at) => Math.sin(at));

async function data({ parameters: { model, length, outputs } }: { parameters: z.output<typeof parameters> }) {
  const { config } = await fromPretrained(model);
  const text = {
    input_ids: Int32Array.from({ length }, (_, at) => 5 + ((at * 7) % 20)),
    attention_mask: new Int32Array(length).fill(1),
    token_type_ids: new Int32Array(length),
  };
  const tokens = String(config['model_type']).includes('bert') ? text : text.input_ids;
  const x = 'image_size' in config ? sines(Number(config['image_size']) ** 2 * 3) : tokens;
  return { numSamples: 1, x, y: sines(outputs) };
}

/** Pulls the hidden states of one sample toward a sine. `backbone_loss` of heads.py computes the same loss. */
export default defineTraining({
  parameters,
  model: async (tf, { model, length, hasLora }) =>
    (await fromPretrained(model)).build(tf, { head: 'none', sequenceLength: length, lora: hasLora ? {} : undefined }),
  loss: 'meanSquaredError',
  optimizer: () => ({ kind: 'adamw', learningRate: 0.02 }),
  data,
  validation: { data, onStart: true },
});
