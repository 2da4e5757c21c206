/** Upgrades the operator under running jobs, in the test node's network. Started by upgrade.test.ts. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { createJob, jobOf, mnistJob } from '../../e2e/local-cluster.ts';
import { createCheckpointVolume } from '../hooks.ts';
import {
  apply,
  client,
  install,
  jobUntil,
  killContainer,
  kubectl,
  onNode,
  operatorNamespace,
  registry,
  restrictedNamespace,
  run,
  waitForSuccess,
} from '../kubernetes.ts';
import { startRegistry } from '../registry.ts';

const [checkout = '', directory = '', port] = process.argv.slice(2);
const inPrevious = (file: string) => path.join(checkout, file);
const previousRegistry = `localhost:${port}/ml`;
const { version } = JSON.parse(readFileSync(inPrevious('package.json'), 'utf8'));
const previousImage = `${previousRegistry}/hayate-worker:${version}`;

await using stack = new AsyncDisposableStack();
stack.defer(async () => client.close());
stack.use(await startRegistry({ directory, port: Number(port) }));
await apply(restrictedNamespace('default'), restrictedNamespace(operatorNamespace));
await createCheckpointVolume();
const chart = [`oci://${previousRegistry}/charts/hayate`, '--plain-http'];
await run('helm', ['install', 'hayate', ...chart, '--namespace', operatorNamespace, '--wait']);

/** Takes a second per step until the file `hurry` is on the volume of rank 0, so that no job ends too early. */
const paced = `import { existsSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import small from './small.ts';
export default { ...small, async *data(context) {
  for await (const batch of small.data(context)) {
    if (context.rank === 0 && !existsSync('/volume/hurry')) await setTimeout(1000);
    yield batch;
  }
} };`;
const data = { 'small.ts': readFileSync(inPrevious('test/e2e/programs/small.ts'), 'utf8'), 'paced.js': paced };
await apply({ apiVersion: 'v1', kind: 'ConfigMap', metadata: { name: 'programs', namespace: 'default' }, data });

const steps = 2000;
/** `pinned` stands for a user's own image, which nobody rebuilds for an upgrade. */
const images = { undisturbed: undefined, pinned: previousImage, unpinned: undefined };
const names = Object.keys(images);
for (const [name, image] of Object.entries(images)) {
  const spec = {
    workers: { replicas: 2, template: { spec: { containers: [{ name: 'worker', image }] } } },
    training: { program: { configMap: { name: 'programs' }, module: 'paced.js' }, globalBatchSize: 8, steps },
    checkpoint: { everySteps: 10, volumeClaimName: 'checkpoints' },
  };
  await createJob({ client }, mnistJob(name, spec));
}
for (const name of names)
  await jobUntil(name, ({ phase, checkpoint }) => phase === 'Running' && (checkpoint?.step ?? 0) > 0);

const ofPods = async (selector: string, field: string) =>
  (await kubectl('get', 'pods', '-A', `--selector=${selector}`, `--output=jsonpath={.items[*].${field}}`)).split(' ');
const imagesOf = (selector: string) => ofPods(selector, 'spec.containers[0].image');
const workerUids = () => ofPods('app.kubernetes.io/component=worker', 'metadata.uid');
const uids = await workerUids();

console.log(`upgrading from ${version}`);
await install('--reset-then-reuse-values');
while (!(await imagesOf('app.kubernetes.io/component=operator')).every((image) => image.startsWith(registry)));
for (const name of names) {
  const before = (await jobOf({ client }, name)).status?.progress?.step ?? 0;
  await jobUntil(name, ({ progress }) => (progress?.step ?? 0) > before);
}
assert.deepEqual(await workerUids(), uids);

console.log('the new operator follows the progress of the same pods; killing workers');
for (const name of ['pinned', 'unpinned']) await killContainer(`${name}-w1-a1`);
await onNode('touch /var/checkpoints/hurry');
const undisturbed = await waitForSuccess('undisturbed');
assert.deepEqual([undisturbed.attempt, undisturbed.failures], [1, undefined]);
assert.ok(undisturbed.progress?.weightsDigest);
for (const name of ['pinned', 'unpinned']) {
  const { attempt, failures, progress } = await waitForSuccess(name);
  console.log(name, failures, await imagesOf(`hayate.dev/job=${name}`));
  assert.match(await kubectl('logs', `${name}-w1-a${attempt}`), new RegExp(`from step [1-9][0-9]* to ${steps}`));
  assert.equal(progress?.weightsDigest, undisturbed.progress.weightsDigest);
}
assert.deepEqual(await imagesOf('hayate.dev/job=pinned'), [previousImage, previousImage]);
for (const image of await imagesOf('hayate.dev/job=unpinned')) assert.ok(image.startsWith(registry), image);

console.log(`submitting a job with the CLI of ${version}`);
const submit = [inPrevious('deploy/cli/hayate.js'), 'submit', inPrevious('deploy/examples/custom-program.yaml')];
console.log(await run(process.execPath, submit));
await waitForSuccess('custom-program');
