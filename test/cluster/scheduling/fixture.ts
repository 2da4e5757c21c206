/** What the scheduling suites share: four fake nodes, views of their jobs, and the cleanup after each test. */
import assert from 'node:assert/strict';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { client, kubectl, reflectorOf } from '../kubernetes.ts';
import { gpuJob, until } from './control-plane.ts';
import { FakeNodes } from './fake-nodes.ts';

export const nodes = new FakeNodes();
export const jobs = reflectorOf<TrainingJob>(resource);

export const statusOf = (job: string) => jobs.store.get(`default/${job}`)?.status ?? {};
export const reasonOf = (job: string) => conditionOf(statusOf(job), 'Running')?.reason;
export const podsOf = (job: string) =>
  nodes.pods.store.list().filter(({ metadata }) => metadata.labels?.[labels.job] === job);
export const boundPodsOf = (job: string) => podsOf(job).filter(({ spec }) => spec.nodeName !== undefined);
export const running = () =>
  jobs.store.list().flatMap(({ metadata, status }) => (status?.phase === 'Running' ? metadata.name : []));
export const untilRunning = (job: string) => until(`${job} to run`, () => running().includes(job));
export const finish = (job: string) => Promise.all(podsOf(job).map((pod) => nodes.terminate(pod, 0)));
/** Creates the jobs concurrently, so that their pods interleave. */
export const submit = (names: string[], replicas: number, spec?: object) =>
  Promise.all(names.map((name) => client.create(resource, gpuJob(name, replicas, spec))));

/** Fails one worker with a device fault, and asserts that only its pod is replaced, on another node. */
export async function replaceOneWorker(job: string): Promise<void> {
  const [victim, ...survivors] = podsOf(job);
  await nodes.terminate(victim!, 18);
  await until('the recovery', () => statusOf(job).attempt === 2 && running().includes(job));
  await until('the removal of the failed pod', () => podsOf(job).length === survivors.length + 1);
  const added = podsOf(job).filter((pod) => !survivors.some(({ metadata }) => metadata.uid === pod.metadata.uid));
  assert.equal(added.length, 1);
  assert.notEqual(added[0]?.spec.nodeName, victim?.spec.nodeName);
  assert.deepEqual(added[0]?.spec.schedulingGroup, victim?.spec.schedulingGroup);
}

before(() => nodes.start(4));

afterEach(async function () {
  if (this.currentTest?.state === 'failed') {
    console.error(await kubectl('get', 'pods,resourcequotas', '--output=wide'));
    for (const { metadata, status } of jobs.store.list()) console.error(metadata.name, JSON.stringify(status));
  }
  nodes.faults.clear();
  // The garbage collector discovers a new CRD only after up to 30 s.
  await kubectl('delete', 'trainingjobs,resourcequotas', '--all', '--wait=false');
  await until('the removal of all pods', async () => {
    await kubectl('delete', '--raw=/api/v1/namespaces/default/pods');
    return nodes.pods.store.list().length + jobs.store.list().length === 0;
  });
});
