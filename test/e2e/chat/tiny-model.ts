import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';

const fixtures = path.resolve(import.meta.dirname, '../../../worker/models/hugging-face/testing/fixtures');

/** Writes a random chat model with one token per letter, which stands in for SmolLM2 in the examples. */
export function writeTinyChatModel(folder: string): void {
  cpSync(path.join(fixtures, 'qwen3'), folder, { recursive: true });
  const tokenizer = JSON.parse(readFileSync(path.join(fixtures, 'llama3/tokenizer.json'), 'utf8'));
  const flags = { single_word: false, lstrip: false, rstrip: false, normalized: false, special: true };
  const added_tokens = [{ id: 0, content: '<eos>', ...flags }];
  writeFileSync(path.join(folder, 'tokenizer.json'), JSON.stringify({ ...tokenizer, added_tokens }));
  const turns = '{% for m in messages %}{{ m.role[0] }}-{{ m.content }}<eos>{% endfor %}';
  writeFileSync(path.join(folder, 'chat_template.jinja'), `${turns}{% if add_generation_prompt %}a-{% endif %}`);
}
