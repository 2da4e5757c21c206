import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { parse } from 'yaml';
import { commit, HubServer } from '../../../worker/models/hugging-face/testing/hub-server.ts';
import { writeTinyChatModel } from '../../e2e/chat/tiny-model.ts';
import { apply, jobUntil, kubectl, run, waitForSuccess } from '../kubernetes.ts';
import { stop } from '../scheduling/control-plane.ts';
import { createQueue, installKueue, removeKueue, spawnKueue } from '../scheduling/kueue.ts';

const examples = path.resolve(import.meta.dirname, '../../../deploy/examples/hugging-face');
const nodeAddress = '10.99.0.1';
/** The folder of SmolLM2's files. test/cluster/stages.test.ts sets it, and otherwise a tiny model takes its place. */
const published = process.env['HAYATE_TEST_MODEL'];

const requestedCpus = 0.5;

const readExample = (file: string) => readFileSync(path.join(examples, file), 'utf8');

/** An example with its data in a ConfigMap, the test's Hub, and requests that fit the node. */
function onTestNode(file: string, endpoint: string, queueName: string | undefined): object {
  const job = parse(readExample(file).replace('data: ./', 'data: /data/'));
  const worker = {
    name: 'worker',
    env: [{ name: 'HF_ENDPOINT', value: endpoint }],
    volumeMounts: [{ name: 'data', mountPath: '/data' }],
    ...(queueName && { resources: { requests: { cpu: String(requestedCpus) } } }),
  };
  if (queueName !== undefined) job.spec.scheduling = { queueName };
  job.spec.workers.template.spec = { containers: [worker], volumes: [{ name: 'data', configMap: { name: 'chats' } }] };
  if (published === undefined && file === 'chat.yaml') {
    job.spec.training.parameters.prompts = [];
    job.spec.workers.replicas = 1;
  }
  // A tiny model takes longer to optimize than to train.
  if (published === undefined) worker.env.push({ name: 'XLA_FLAGS', value: '--xla_backend_optimization_level=0' });
  return job;
}

/** Runs both stages from one `kubectl apply`, which creates the second one first. */
async function runStages(queueName?: string): Promise<void> {
  using folder = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-stages-'));
  writeTinyChatModel(path.join(folder.path, 'tiny'));
  const hub = new HubServer(published ?? path.join(folder.path, 'tiny'), { owner: 'HuggingFaceTB', sha: commit });
  using _hub = { [Symbol.dispose]: () => hub.close() };
  const endpoint = await hub.listen(nodeAddress);
  const files = ['chats.jsonl', 'preferences.jsonl'].map((file) => [file, readExample(file)]);
  const data = { apiVersion: 'v1', kind: 'ConfigMap', metadata: { name: 'chats' }, data: Object.fromEntries(files) };
  await apply(data, ...['chat-dpo.yaml', 'chat.yaml'].map((file) => onTestNode(file, endpoint, queueName)));

  await jobUntil('chat', ({ workers }) => (workers?.created ?? 0) > 0);
  await jobUntil('chat-dpo', (status) => conditionOf(status, 'Running')?.reason === 'DependencyPending');
  const kinds = queueName === undefined ? 'pods,services' : 'pods,services,workloads.kueue.x-k8s.io';
  const objects = await kubectl('get', kinds, '--output=name');
  assert.match(objects, /pod\/chat-w0-a1/);
  assert.doesNotMatch(objects, /chat-dpo/);

  await kubectl('wait', 'trainingjob/chat-dpo', '--for=jsonpath={.status.completionTime}', '--timeout=50m');
  const first = await waitForSuccess('chat');
  const second = await waitForSuccess('chat-dpo');
  assert.ok(second.startTime! >= first.completionTime!);
  assert.equal(second.attempt, 1);
  if (queueName !== undefined)
    for (const status of [first, second])
      assert.match(conditionOf(status, 'Admitted')!.message, /by ClusterQueue stages/);

  const log = (await kubectl('logs', 'chat-dpo-w0-a1')).split('\n').filter((line) => line.includes('"validation"'));
  const validations = log.flatMap((line) => JSON.parse(line).validation ?? []);
  assert.ok(Math.abs(validations[0].metrics.loss - Math.LN2) < 1e-5, log[0]);
  assert.ok(validations.at(-1).metrics.rewardMargin > 0, log.at(-1));
  await run('npx', ['hayate', 'export', 'chat-dpo', '--namespace', 'default', '--output', folder.path]);
  const adapter = JSON.parse(readFileSync(path.join(folder.path, 'chat-dpo/adapter_config.json'), 'utf8'));
  assert.equal(adapter.base_model_name_or_path, 'HuggingFaceTB/SmolLM2-135M-Instruct');

  if (queueName !== undefined) return;
  const rows = await evaluate(onTestNode('chat-dpo.yaml', endpoint, undefined), folder.path);
  // The evaluation has every row of the file, and the job has validated on those that it held out.
  const heldOut = rows.filter(({ trained }) => !trained);
  assert.deepEqual([rows.length, heldOut.length], [20, 2]);
  const margin = heldOut.reduce((sum, row) => sum + row.chosenReward - row.rejectedReward, 0) / heldOut.length;
  assert.ok(Math.abs(margin - validations.at(-1).metrics.rewardMargin) < 1e-4, `the margin is ${margin}`);
}

interface RowResult {
  chosenReward: number;
  rejectedReward: number;
  trained: boolean;
}

/** Evaluates a finished job on the cluster, and fetches the result of each row from the volume. */
async function evaluate(job: object, folder: string): Promise<RowResult[]> {
  const manifest = path.join(folder, 'job.json');
  writeFileSync(manifest, JSON.stringify(job));
  const printed = await run('npx', ['hayate', 'evaluate', manifest, '--submit', '--data', '/data/preferences.jsonl']);
  const [, name = ''] = /npx hayate results (\S+)/.exec(printed) ?? assert.fail(printed);
  await run('npx', ['hayate', 'results', name, '--namespace', 'default', '--output', folder]);
  const lines = readFileSync(path.join(folder, `${name}-results/rows.jsonl`), 'utf8').trimEnd();
  return lines.split('\n').map((line) => JSON.parse(line));
}

describe('A second stage on a real cluster', function () {
  if (published !== undefined) this.timeout(3_600_000);

  it('waits for the first job and starts from its model, although only rank 0 mounts the volume @slow', () =>
    runStages());

  it('does so in a Kueue queue with quota for one stage @slow', async () => {
    await using stack = new AsyncDisposableStack();
    await installKueue();
    stack.adopt(await spawnKueue(), stop);
    stack.defer(removeKueue);
    await createQueue('stages', 2 * requestedCpus, {}, 'cpu');
    await runStages('stages');
  });
});
