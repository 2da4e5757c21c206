import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { env } from 'node:process';
import { promisify } from 'node:util';
import { generator } from '../../../worker/engine/random.ts';
import { installProblem } from '../../../worker/engine/testing/native-setup.ts';
import { skipTest } from '../../../worker/engine/testing/skip.ts';
import { fixture } from '../../../worker/models/hugging-face/testing/fine-tune.ts';

const root = path.resolve(import.meta.dirname, '../../..');
/** HAYATE_TEST_DEVICE=cpu is a dry run on XLA's CPU plugin. */
const device = env['HAYATE_TEST_DEVICE'];

/** Chats of 10 to 110 characters, which are the tokens of the test models. */
function chats(): string {
  const random = generator(1);
  const rows = Array.from({ length: 120 }, () => {
    const messages = [
      { role: 'user', content: 'who '.repeat(1 + 8 * random()) },
      { role: 'assistant', content: 'aye '.repeat(1 + 20 * random() ** 2) },
    ];
    return JSON.stringify({ messages });
  });
  return rows.join('\n');
}

describe('the chat example with a small random model @gpu', function () {
  this.timeout(600_000);
  let directory: string;
  before(function () {
    if (device !== 'cpu' && device !== 'gpu') return skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
    const problem = installProblem(env, device);
    if (problem !== undefined) skipTest(this, problem);
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-chat-'));
    cpSync(path.join(root, 'deploy/examples/hugging-face/chat.yaml'), path.join(directory, 'chat.yaml'));
    writeFileSync(path.join(directory, 'chats.jsonl'), chats());
    // Gemma 3 has grouped queries, a layer with a sliding window, and one without.
    const model = path.join(directory, 'model');
    cpSync(fixture('gemma3'), model, { recursive: true });
    cpSync(fixture('llama3/tokenizer.json'), path.join(model, 'tokenizer.json'));
    writeFileSync(path.join(model, 'tokenizer_config.json'), JSON.stringify({ eos_token: '<eos>' }));
    writeFileSync(path.join(model, 'chat_template.jinja'), '{% for m in messages %}{{ m.content }}.{% endfor %}');
    const config = JSON.parse(readFileSync(path.join(model, 'config.json'), 'utf8'));
    writeFileSync(path.join(model, 'config.json'), JSON.stringify({ ...config, max_position_embeddings: 128 }));
  });
  after(() => directory && rmSync(directory, { recursive: true }));

  const hayate = (...args: string[]) =>
    promisify(execFile)(process.execPath, [path.join(root, 'deploy/cli/hayate.js'), ...args], {
      cwd: directory,
      env: { ...env, HAYATE_ENGINE: 'xla', HAYATE_SHARE_GPU: '1' },
    }).catch((error) => assert.fail(`${error.message}\n${error.stdout}`));

  /** Returns the validation loss before and after training. */
  async function run(name: string, changes: Record<string, string | number>): Promise<number[]> {
    const fields = {
      'metadata.name': name,
      'spec.workers.template.spec.containers[0].resources.requests.memory': '1Gi',
      'spec.training.parameters.model': './model',
      'spec.training.parameters.learningRate': 0.02,
      'spec.training.parameters.prompts': '[]',
      'spec.training.globalBatchSize': 4,
      ...(device === 'gpu' && { 'spec.workers.resourceName': 'nvidia.com/gpu' }),
      ...changes,
    };
    const overrides = Object.entries(fields).flatMap((field) => ['--set', field.join('=')]);
    const { stdout } = await hayate('run', 'chat.yaml', '--json', ...overrides);
    if (changes['spec.training.precision'] === 'BFloat16') assert.doesNotMatch(stdout, /falls back/);
    const events = stdout
      .trimEnd()
      .split('\n')
      .map((line) => JSON.parse(line));
    assert.equal(events.at(-1).phase, 'Succeeded');
    return events.filter(({ event }) => event === 'validation').map(({ metrics }) => metrics.loss);
  }

  // In float32, attention runs as plain ops with a mask.
  for (const [method, changes] of [
    ['lora', {}],
    ['qlora', { 'spec.training.parameters.quantization': 'nf4' }],
    ['sharded-qlora', { 'spec.training.parameters.quantization': 'nf4', 'spec.memory.sharding': 'Full' }],
    ['fp8', { 'spec.training.parameters.quantization': 'fp8' }],
    ['sharded-fp8', { 'spec.training.parameters.quantization': 'fp8', 'spec.memory.sharding': 'Full' }],
  ] as const)
    it(`trains with ${method} on two workers in bfloat16 like on one in float32, and can be merged`, async () => {
      const actual = await run(method, { ...changes, 'spec.training.precision': 'BFloat16' });
      const expected = await run(`${method}-float32`, { ...changes, 'spec.workers.replicas': 1 });
      console.log(`      from ${actual.join(' to ')}, and in float32 from ${expected.join(' to ')}`);
      assert.ok(expected[1]! < 0.9 * expected[0]!);
      for (const at of [0, 1]) assert.ok(Math.abs(actual[at]! / expected[at]! - 1) < 0.02);
      await hayate('export', method, '--merge');
      assert.ok(existsSync(path.join(directory, method, 'model.safetensors')));
    });
});
