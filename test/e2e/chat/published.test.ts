import assert from 'node:assert/strict';
import { execFile, execFileSync } from 'node:child_process';
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';
import { splitHashOf } from '../../../worker/data/content-split.ts';
import { readWeights } from '../../../worker/models/files/read-weights.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';

const isHeldOut = (messages: { content: string }[]) =>
  splitHashOf(messages.map(({ content }) => content).join('')) < 0.1;
const root = path.resolve(import.meta.dirname, '../../..');
const examples = path.join(root, 'deploy/examples/hugging-face');

/** Each with a key of its files, which the merged model must have too. */
const models = {
  'ibm-granite/granite-3.1-1b-a400m-instruct': 'model.layers.0.block_sparse_moe.input_linear.weight',
  'ibm-granite/granite-4.0-350m': 'model.layers.0.shared_mlp.input_linear.weight',
};

function reference(command: string, input: object) {
  const args = [path.join(import.meta.dirname, 'reference.py'), command];
  const stdout = execFileSync(transformersPython(), args, { input: JSON.stringify(input), stdio: 'pipe' });
  return JSON.parse(String(stdout).trimEnd().split('\n').at(-1)!);
}

for (const [model, key] of Object.entries(models))
  describe(`the chat example with the published ${model} @long`, function () {
    this.timeout(3_600_000);
    let directory: string;
    let validations: { metrics: { loss: number; expertImbalance?: number } }[];
    const hayate = (...args: string[]) =>
      promisify(execFile)(process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args], {
        cwd: directory,
        env: { ...process.env, HAYATE_ENGINE: 'xla' },
      });

    before(async () => {
      directory = mkdtempSync(path.join(tmpdir(), 'hayate-granite-'));
      cpSync(examples, directory, { recursive: true });
      const settings = [
        `training.parameters.model=${model}`,
        'training.parameters.prompts=[]',
        'workers.replicas=1',
        'workers.template=null',
      ];
      const { stdout } = await hayate('run', 'chat.yaml', '--json', ...settings.flatMap((each) => ['--set', each]));
      const events = stdout
        .trimEnd()
        .split('\n')
        .map((line) => JSON.parse(line));
      assert.equal(events.at(-1).phase, 'Succeeded');
      validations = events.filter(({ event }) => event === 'validation');
      console.log(`      ${JSON.stringify(validations.map(({ metrics }) => metrics))}`);
    });
    after(() => rmSync(directory, { recursive: true }));

    it('starts with the loss and the imbalance of transformers', () => {
      const rows = readFileSync(path.join(examples, 'chats.jsonl'), 'utf8').trimEnd().split('\n');
      const chats = rows.map((row) => JSON.parse(row).messages).filter(isHeldOut);
      const expected = reference('evaluate', { name: model, chats });
      console.log(`      transformers: ${JSON.stringify(expected)}`);
      const { loss, expertImbalance } = validations[0]!.metrics;
      assert.ok(Math.abs(loss / expected.loss - 1) < 1e-4);
      if (expected.imbalance === null) assert.equal(expertImbalance, undefined);
      else assert.ok(Math.abs(expertImbalance! / expected.imbalance - 1) < 1e-3);
    });

    it('answers in the trained style once it is merged into the layout of its base', async () => {
      await hayate('export', 'chat', '--merge');
      const folder = path.join(directory, 'chat');
      const tensors = await readWeights('model.safetensors', folder);
      assert.ok(tensors.some(({ name }) => name === key));
      const prompts = ['What is the capital of Portugal?', 'Name the smallest planet.'];
      for (const { answer } of reference('generate', { folder, prompts })) {
        console.log(`      ${answer}`);
        assert.match(answer, /^Aye, captain! .* Over and out\.$/);
      }
    });
  });
