/** Runs the commands of the cluster tutorial in the test node's network. Started by tutorial.test.ts. */
import assert from 'node:assert/strict';
import { cpSync, mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { version } from '@hayate/crds/version.ts';
import { HubServer } from '../../../worker/model-files/hugging-face/testing/hub-server.ts';
import { startS3Server } from '../../../worker/storage/testing/s3-server.ts';
import { discover } from '../../dashboards/discovery.ts';
import { dashboards } from '../../dashboards/expressions.ts';
import { startDocumentedPrometheus } from '../../dashboards/monitored-cluster.ts';
import { emptyPanels } from '../../dashboards/panels.ts';
import { findPrometheus, prometheusMissing } from '../../dashboards/prometheus.ts';
import { tutorialBlocks } from '../../package/tutorial.ts';
import { client, dist, kubectl, registry, run, waitForSuccess } from '../kubernetes.ts';

const [python, snapshot = '', onlinePid] = process.argv.slice(2);
const tutorial = 'fine-tune-on-a-cluster';
const nodeAddress = '10.99.0.1';

await using stack = new AsyncDisposableStack();
const closing = <T extends { close(): unknown }>(resource: T) =>
  stack.adopt(resource, async () => void (await resource.close()));
closing(client);
const directory = stack.use(mkdtempDisposableSync(path.join(tmpdir(), 'hayate-tutorial-'))).path;
const s3 = closing(await startS3Server(nodeAddress));
const hub = closing(new HubServer(snapshot, { owner: 'HuggingFaceTB', sha: path.basename(snapshot) }));
const targets = path.join(directory, 'targets.json');
closing(discover(client, targets, []));
const program = findPrometheus('prometheus') ?? assert.fail(prometheusMissing);
const prometheus = closing(await startDocumentedPrometheus(program, directory, [], targets));

const variables = Object.entries({ ...s3.env, HF_ENDPOINT: await hub.listen(nodeAddress) });
writeFileSync(path.join(directory, 'workers.env'), variables.map((pair) => `${pair.join('=')}\n`).join(''));
cpSync(path.join(dist, `hayate-${version}.tgz`), path.join(directory, `hayate-${version}.tgz`));
const prelude = `cd ${directory}; unset \${!npm_@}; REGISTRY=${registry} BUCKET=${new URL(s3.url).host}
helm() { command helm "$@" --plain-http; }
online() { nsenter --net=/proc/${onlinePid}/ns/net "$@"; }
npm() { online npm "$@"; }
python3() { online ${python} "$@"; }
`;

const from = Math.floor(Date.now() / 1000);
let output = '';
for (const block of tutorialBlocks(tutorial, 'sh')) {
  console.log(block);
  output = await run('bash', ['-euc', prelude + block]);
  console.log(output);
}
assert.ok(output.endsWith(tutorialBlocks(tutorial, 'text')[0]!), output);
assert.equal((await waitForSuccess('smollm2')).attempt, 2);
assert.match(await kubectl('logs', 'smollm2-w1-a2'), /from step [1-9]/);
const selection = { namespace: 'default', job: 'smollm2', from, to: Math.ceil(Date.now() / 1000) };
for (const [name, dashboard] of dashboards())
  assert.deepEqual(await emptyPanels(prometheus, dashboard, selection), [], name);
