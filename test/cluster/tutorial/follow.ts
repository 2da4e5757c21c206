/** Runs the commands of the cluster tutorial in the test node's network. Started by tutorial.test.ts. */
import assert from 'node:assert/strict';
import { cpSync, mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { version } from '@hayate/crds/version.ts';
import { startS3Server } from '../../../worker/io/storage/testing/s3-server.ts';
import { HubServer } from '../../../worker/models/hugging-face/testing/hub-server.ts';
import { discover } from '../../chart/dashboards/discovery.ts';
import { dashboards } from '../../chart/dashboards/expressions.ts';
import { startDocumentedPrometheus } from '../../chart/dashboards/monitored-cluster.ts';
import { emptyPanels } from '../../chart/dashboards/panels.ts';
import { findPrometheus, prometheusMissing } from '../../chart/dashboards/prometheus.ts';
import { tutorialBlocks } from '../../e2e/package/tutorial.ts';
import { client, dist, kubectl, registry, run, waitForSuccess } from '../kubernetes.ts';
import { stop } from '../scheduling/control-plane.ts';
import { installKueue, spawnKueue } from '../scheduling/kueue.ts';

const [python, snapshot = '', onlinePid] = process.argv.slice(2);
const tutorial = 'fine-tune-on-a-cluster';
const nodeAddress = '10.99.0.1';

await using stack = new AsyncDisposableStack();
const closing = <T extends { close(): unknown }>(resource: T) =>
  stack.adopt(resource, async () => void (await resource.close()));
closing(client);
const directory = stack.use(mkdtempDisposableSync(path.join(tmpdir(), 'hayate-tutorial-'))).path;
await installKueue();
stack.adopt(await spawnKueue(), stop);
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
helm() { if [[ $* == *oci://* ]]; then command helm "$@" --plain-http; else command helm "$@"; fi; }
online() { nsenter --net=/proc/${onlinePid}/ns/net "$@"; }
npm() { online npm "$@"; }
python3() { online ${python} "$@"; }
`;

async function shell(block: string): Promise<string> {
  console.log(block);
  const output = await run('bash', ['-euc', prelude + block]);
  console.log(output);
  return output;
}

const from = Math.floor(Date.now() / 1000);
const blocks = tutorialBlocks(tutorial, 'sh');
for (const block of blocks.slice(0, -4)) await shell(block);
const [submit, kill, talk, cleanUp] = blocks.slice(-4) as [string, string, string, string];
const [submitted] = await Promise.all([shell(submit), shell(kill)]);
assert.match(
  submitted,
  /training on 2 workers \(attempt 2\)[^]* on 2 ranks[^]*validation[^]*memory +.*Full sharding.*\n +restarts +1;/,
);
// The summary has this row only if a rank's weights differ or its report is missing.
assert.doesNotMatch(submitted, /^ {2}weights /m);
assert.match(submitted, /training report, with the bucket's credentials:/);
const answer = await shell(talk);
assert.ok(answer.endsWith(tutorialBlocks(tutorial, 'text')[0]!), answer);

const status = await waitForSuccess('chat');
assert.equal(status.attempt, 2);
assert.partialDeepStrictEqual(status.restarts, { counted: 0, uncounted: 1 });
assert.equal(status.progress?.sharding, 'Full');
assert.match(await kubectl('logs', 'chat-w1-a2'), /from step [1-9]/);
const workloads = await kubectl('get', 'workloads', '--output=jsonpath={.items[*].status.admission.clusterQueue}');
assert.equal(workloads, 'training');
const selection = { namespace: 'default', job: 'chat', from, to: Math.ceil(Date.now() / 1000) };
for (const [name, dashboard] of dashboards())
  assert.deepEqual(await emptyPanels(prometheus, dashboard, selection), [], name);

const guide = readFileSync(new URL('../../../docs/guides/multi-node.md', import.meta.url), 'utf8');
const [, check = ''] = /only on CPUs:\s+```\n(.*?)```/s.exec(guide) ?? [];
const report = await shell(check.replace('deploy/', 'node_modules/hayate/deploy/'));
assert.match(report, /The loss should fall[^]*on 4 ranks, .* tokens\/s with padding, last loss 1\.[345]/);
assert.doesNotMatch(report, /^ {2}weights /m);
await shell(cleanUp);
