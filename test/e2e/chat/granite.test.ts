import assert from 'node:assert/strict';
import { execFile, execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const model = 'ibm-granite/granite-3.3-2b-instruct';
const row = { prompt: 'The largest planet is', completion: ' Jupiter, and the smallest is Mercury.' };

/** Prints the loss on the completion and its EOS. To save memory, only one layer at a time is in float32. */
const lossInTransformers = `
import sys, torch, transformers
name, prompt, completion = sys.argv[1:]
tokenizer = transformers.AutoTokenizer.from_pretrained(name)
model = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.bfloat16)
for layer in model.model.layers:
    layer.register_forward_pre_hook(lambda module, _: module.float() and None)
    layer.register_forward_hook(lambda module, *_: module.to("meta") and None)
model.model.embed_tokens.float()
model.model.norm.float()
ids = torch.tensor([tokenizer.encode(prompt + completion) + [tokenizer.eos_token_id]])
labels = ids.masked_fill(torch.arange(ids.shape[1]) < len(tokenizer.encode(prompt)), -100)
with torch.no_grad():
    print(model(ids, labels=labels).loss.item())
`;

describe('a published dense Granite @long', function () {
  this.timeout(3_600_000);
  let directory: string;
  before(() => (directory = mkdtempSync(path.join(tmpdir(), 'hayate-granite-'))));
  after(() => rmSync(directory, { recursive: true }));

  it('starts with the loss of transformers', async () => {
    const data = './rows.jsonl';
    const parameters = { model, data, validationData: data, packing: false, prompts: [], lora: {} };
    const training = { program: { builtin: 'causal-lm' }, parameters, globalBatchSize: 1, steps: 0 };
    const spec = { workers: { replicas: 1 }, training };
    const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name: 'granite' }, spec };
    writeFileSync(path.join(directory, data), JSON.stringify(row));
    writeFileSync(path.join(directory, 'job.json'), JSON.stringify(job));
    const command = [path.join(root, 'deploy/cli/hayate.js'), 'run', 'job.json', '--json'];
    const options = { cwd: directory, env: { ...process.env, HAYATE_ENGINE: 'xla' } };
    const { stdout } = await promisify(execFile)(process.execPath, command, options);
    const lines = stdout.trimEnd().split('\n');
    const { loss } = lines.map((line) => JSON.parse(line)).find(({ event }) => event === 'validation').metrics;
    console.log(`      Hayate: ${loss}`);

    const args = ['-c', lossInTransformers, model, row.prompt, row.completion];
    const expected = Number(execFileSync(transformersPython(), args, { stdio: 'pipe' }));
    console.log(`      transformers: ${expected}`);
    assert.ok(Math.abs(loss / expected - 1) < 1e-4);
  });
});
