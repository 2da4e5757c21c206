import { readFileSync } from 'node:fs';
import { defineTraining, fromPretrained, type Tensor } from 'hayate';

const { build, tokenizer } = await fromPretrained('sentence-transformers/all-MiniLM-L6-v2');
const sequenceLength = 32;
const lines = readFileSync(new URL('tickets.jsonl', import.meta.url), 'utf8').trim();
const rows = lines.split('\n').map((line) => JSON.parse(line) as { text: string; label: string });
const labels = [...new Set(rows.map(({ label }) => label))];

function getItem(index: number) {
  const { text, label } = rows[index]!;
  const ids = tokenizer.encode(text).slice(0, sequenceLength);
  const padded = (values: number[]) => Int32Array.from({ length: sequenceLength }, (_, at) => values[at] ?? 0);
  const mask = padded(ids.map(() => 1));
  const x = { input_ids: padded(ids), attention_mask: mask, token_type_ids: padded([]) };
  return { x, y: { mask: Float32Array.from(mask), label: Int32Array.of(labels.indexOf(label)) } };
}

/** Moves the embeddings of tickets with the same label together, with a supervised contrastive loss. */
export default defineTraining({
  model: (tf) => build(tf, { sequenceLength, head: 'none' }),
  loss: (tf, { mask, label }: { mask: Tensor; label: Tensor }, hidden: Tensor) => {
    const pooled = hidden.mul(mask.expandDims(2)).sum(1);
    const embeddings = pooled.div(pooled.norm(2, 1, true));
    const itself = tf.eye(embeddings.shape[0]);
    const similarities = tf.matMul(embeddings, embeddings, false, true).mul(20).sub(itself.mul(1e4));
    const matches = label
      .reshape([-1, 1])
      .equal(label.reshape([1, -1]))
      .toFloat()
      .sub(itself);
    return tf.logSoftmax(similarities).mul(matches).sum().div(matches.sum().maximum(1)).neg();
  },
  optimizer: () => ({ kind: 'adamw', learningRate: 0.0001 }),
  data: () => ({ numSamples: rows.length, getItem }),
});
