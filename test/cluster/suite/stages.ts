import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parse } from 'yaml';
import { commit, HubServer } from '../../../worker/models/hugging-face/testing/hub-server.ts';
import { writeTinyChatModel } from '../../e2e/chat/tiny-model.ts';
import { apply, kubectl, run, waitForSuccess } from '../kubernetes.ts';

const examples = path.resolve(import.meta.dirname, '../../../deploy/examples/hugging-face');
const nodeAddress = '10.99.0.1';
/** The folder of SmolLM2's files. test/cluster/stages.test.ts sets it, and otherwise a tiny model takes its place. */
const published = process.env['HAYATE_TEST_MODEL'];

/** An example with its data in a ConfigMap, the test's Hub, and requests that fit the node. */
function onTestNode(file: string, endpoint: string): object {
  const job = parse(readFileSync(path.join(examples, file), 'utf8').replace('data: ./', 'data: /data/'));
  const worker = {
    name: 'worker',
    env: [{ name: 'HF_ENDPOINT', value: endpoint }],
    volumeMounts: [{ name: 'data', mountPath: '/data' }],
  };
  job.spec.workers.template.spec = { containers: [worker], volumes: [{ name: 'data', configMap: { name: 'chats' } }] };
  if (published === undefined && file === 'chat.yaml') {
    job.spec.training.parameters.prompts = [];
    job.spec.workers.replicas = 1;
  }
  // A tiny model takes longer to optimize than to train.
  if (published === undefined) worker.env.push({ name: 'XLA_FLAGS', value: '--xla_backend_optimization_level=0' });
  return job;
}

describe('A second stage on a real cluster', () => {
  it("starts from the first job's model, although only rank 0 mounts the volume", async function () {
    if (published !== undefined) this.timeout(3_600_000);
    using folder = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-stages-'));
    writeTinyChatModel(path.join(folder.path, 'tiny'));
    const hub = new HubServer(published ?? path.join(folder.path, 'tiny'), { owner: 'HuggingFaceTB', sha: commit });
    try {
      const endpoint = await hub.listen(nodeAddress);
      const files = ['chats.jsonl', 'preferences.jsonl'].map((file) => `--from-file=${path.join(examples, file)}`);
      await kubectl('create', 'configmap', 'chats', ...files);
      for (const name of ['chat', 'chat-dpo']) {
        await apply(onTestNode(`${name}.yaml`, endpoint));
        await kubectl('wait', `trainingjob/${name}`, '--for=jsonpath={.status.completionTime}', '--timeout=30m');
        await waitForSuccess(name);
      }

      const log = (await kubectl('logs', 'chat-dpo-w0-a1')).split('\n').filter((line) => line.includes('"validation"'));
      const validations = log.flatMap((line) => JSON.parse(line).validation ?? []);
      assert.ok(Math.abs(validations[0].metrics.loss - Math.LN2) < 1e-5, log[0]);
      assert.ok(validations.at(-1).metrics.rewardMargin > 0, log.at(-1));
      await run('npx', ['hayate', 'export', 'chat-dpo', '--namespace', 'default', '--output', folder.path]);
      const adapter = JSON.parse(readFileSync(path.join(folder.path, 'chat-dpo/adapter_config.json'), 'utf8'));
      assert.equal(adapter.base_model_name_or_path, 'HuggingFaceTB/SmolLM2-135M-Instruct');
    } finally {
      hub.close();
    }
  });
});
