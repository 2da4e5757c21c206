import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, copyFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { digests, freshCluster, jobOf } from './local-cluster.ts';

const hayate = fileURLToPath(import.meta.resolve('@hayate/cli/hayate.js'));
const configMaps = { group: '', version: 'v1', plural: 'configmaps' };

describe('hayate submit @e2e', function () {
  this.timeout(180_000);
  let cluster: Awaited<ReturnType<typeof freshCluster>>;
  before(async () => {
    cluster = await freshCluster();
    copyFileSync(new URL('./programs/small.ts', import.meta.url), path.join(cluster.directory, 'small.ts'));
    appendFileSync(path.join(cluster.directory, 'small.ts'), "console.log('the program was loaded');\n");
  });
  after(() => cluster.remove());

  /** Submits a job whose program is next to its manifest. Sends SIGINT when the output matches `until`. */
  async function submit(name: string, steps: number, batchMs: number, until?: RegExp) {
    const manifest = path.join(cluster.directory, `${name}.yaml`);
    const program = { module: './small.ts' };
    const training = { program, parameters: { batchMs }, globalBatchSize: 8, steps };
    const spec = { workers: { replicas: 2 }, training };
    const job = { apiVersion: 'hayate.dev/v1alpha1', kind: 'TrainingJob', metadata: { name }, spec };
    writeFileSync(manifest, JSON.stringify(job));
    const env = { ...process.env, KUBECONFIG: cluster.kubeconfigPath };
    const child = spawn(process.execPath, [hayate, 'submit', manifest], { env, stdio: ['ignore', 'pipe', 'pipe'] });
    let text = '';
    for (const stream of [child.stdout, child.stderr]) {
      stream.on('data', (chunk: Buffer) => {
        text += chunk.toString();
        if (until?.test(text)) child.kill('SIGINT');
      });
    }
    const [status] = (await once(child, 'close')) as [number | null];
    return { status, text };
  }

  it('uploads the program, reports like `hayate run`, and leaves a finished job unchanged', async () => {
    const { status, text } = await submit('sent', 20, 0);
    assert.equal(status, 0, text);
    assert.match(text, /^the program was loaded$/m);
    const [digest = ''] = digests(cluster, 'sent');
    assert.match(text, new RegExp(`weights +${digest.slice(0, 16)}, identical on all 2 ranks`));
    const { metadata, spec } = await jobOf(cluster, 'sent');
    const name = spec.training.program.configMap?.name ?? '';
    const { metadata: own } = await cluster.client.get<KubeObject>(configMaps, 'default', name);
    assert.deepEqual(
      own.ownerReferences?.map(({ uid }) => uid),
      [metadata.uid],
    );
    const again = await submit('sent', 20, 0);
    assert.equal(again.status, 0, again.text);
    assert.match(again.text, /sent has already finished, .* delete trainingjob sent/);
    const edited = await submit('sent', 21, 0);
    assert.equal(edited.status, 1);
    assert.match(
      edited.text,
      /^hayate: a finished job sent with a different program or settings already exists; .*delete/,
    );
  });

  it('leaves the job running on Ctrl-C, and prints how to watch and delete it', async () => {
    const { status, text } = await submit('long', 10_000, 20, /training on 2 workers/);
    assert.equal(status, 130, text);
    assert.match(
      text,
      /long keeps running on the cluster\.[^]*get trainingjob long --watch\n.* delete trainingjob long/,
    );
    assert.equal((await jobOf(cluster, 'long')).status?.phase, 'Running');
  });
});
