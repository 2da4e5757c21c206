import assert from 'node:assert/strict';
import type { ChildProcess } from 'node:child_process';
import { resource, type TrainingJob } from '@hayate/crds/trainingjob.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { apply, client, kubectl } from '../kubernetes.ts';
import { gpuJob, spawnOperator, stop, until } from './control-plane.ts';
import { FakeNodes, reflectorOf } from './fake-nodes.ts';
import { createQueue, spawnKueue } from './kueue.ts';

const rounds = Number(process.env['HAYATE_TEST_ROUNDS'] ?? 1);
const progressSeconds = 30;

const nodes = new FakeNodes();
const jobs = reflectorOf<TrainingJob>(resource);

const statusOf = (job: string) => jobs.store.get(`default/${job}`)?.status ?? {};
const reasonOf = (job: string) => conditionOf(statusOf(job), 'Running')?.reason;
const podsOf = (job: string) => nodes.pods.store.list().filter(({ metadata }) => metadata.labels?.[labels.job] === job);
const boundPodsOf = (job: string) => podsOf(job).filter(({ spec }) => spec.nodeName !== undefined);
const running = () =>
  jobs.store.list().flatMap(({ metadata, status }) => (status?.phase === 'Running' ? metadata.name : []));
const untilRunning = (job: string) => until(`${job} to run`, () => running().includes(job));
const finish = (job: string) => Promise.all(podsOf(job).map((pod) => nodes.terminate(pod, 0)));
/** Creates the jobs concurrently, so that their pods interleave. */
const submit = (names: string[], replicas: number, spec?: object) =>
  Promise.all(names.map((name) => client.create(resource, gpuJob(name, replicas, spec))));

/** Fails one worker with a device fault, and asserts that only its pod is replaced, on another node. */
async function replaceOneWorker(job: string): Promise<void> {
  const [victim, ...survivors] = podsOf(job);
  await nodes.terminate(victim!, 18);
  await until('the recovery', () => statusOf(job).attempt === 2 && running().includes(job));
  await until('the removal of the failed pod', () => podsOf(job).length === survivors.length + 1);
  const added = podsOf(job).filter((pod) => !survivors.some(({ metadata }) => metadata.uid === pod.metadata.uid));
  assert.equal(added.length, 1);
  assert.notEqual(added[0]?.spec.nodeName, victim?.spec.nodeName);
  assert.deepEqual(added[0]?.spec.schedulingGroup, victim?.spec.schedulingGroup);
}

async function failOnFullCluster(): Promise<void> {
  await submit(['all'], 32);
  await untilRunning('all');
  await nodes.terminate(podsOf('all')[0]!, 18);
  await until('the fallback', () => statusOf('all').avoidedNodes?.required === false && running().includes('all'));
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

describe('32 GPUs without a gang scheduler', () => {
  let operator: ChildProcess;
  before(async () => {
    operator = await spawnOperator('none');
    jobs.start();
  });
  after(() => stop(operator));

  for (let round = 1; round <= rounds; round++) {
    it(`run one of two jobs of 20 without deadlock (round ${round})`, async () => {
      await submit([`left-${round}`, `right-${round}`], 20);
      await until('a running job', () => running().length === 1, progressSeconds);
    });

    it(`run two of six jobs of 4 under a quota of 8 without deadlock (round ${round})`, async () => {
      const spec = { hard: { 'requests.nvidia.com/gpu': 8 } };
      await apply({ apiVersion: 'v1', kind: 'ResourceQuota', metadata: { name: 'gpus' }, spec });
      await kubectl('wait', 'resourcequota/gpus', '--for=jsonpath={.status.used}');
      await submit(
        Array.from({ length: 6 }, (_, index) => `sweep-${round}-${index}`),
        4,
      );
      await until(
        'two running jobs',
        () => running().length === 2 && nodes.pods.store.list().length === 8,
        progressSeconds,
      );
    });
  }

  it('move a job off a node that fails every worker', async () => {
    nodes.faults.set('fake-2', 18);
    await submit(['bad-node'], 8, { failurePolicy: { backoff: { initialSeconds: 0 } } });
    await untilRunning('bad-node');
    const expected = { avoidedNodes: { names: ['fake-2'], required: true }, failures: [{ node: 'fake-2' }] };
    assert.partialDeepStrictEqual(statusOf('bad-node'), expected);
  });

  it('use an avoided node again if the job needs all nodes', failOnFullCluster);
});

describe('32 GPUs with native PodGroups', () => {
  let operator: ChildProcess;
  let kueue: ChildProcess | undefined;
  before(async () => {
    operator = await spawnOperator('auto');
    jobs.start();
  });
  after(() => Promise.all([stop(operator), stop(kueue)]));

  it('run two jobs of 20 in turn, and the waiting one holds no GPU', async () => {
    await submit(['left', 'right'], 20);
    await until('a running job', () => running().length === 1);
    const [first, second] = running()[0] === 'left' ? ['left', 'right'] : ['right', 'left'];
    await until('the verdict of the scheduler', () => reasonOf(second) === 'Waiting');
    assert.deepEqual(boundPodsOf(second), []);
    await finish(first);
    await untilRunning(second);
    assert.deepEqual([statusOf(first).attempt, statusOf(second).attempt], [1, 1]);
    await replaceOneWorker(second);
  });

  it('use an avoided node again if the job needs all nodes', failOnFullCluster);

  it('and Kueue admit jobs in turn, once Kueue and the queue exist', async () => {
    const queued = { scheduling: { queueName: 'gpus' } };
    await submit(['first'], 4, queued);
    await until('a report of the missing API', () => reasonOf('first') === 'GangSchedulerUnavailable');
    kueue = await spawnKueue();
    await until('a report of the missing queue', () => reasonOf('first') === 'QueueNotFound');
    await createQueue('gpus', 6);
    await untilRunning('first');

    await submit(['second'], 4, queued);
    await until('gated pods', () => reasonOf('second') === 'Waiting' && podsOf('second').length === 4);
    await submit(['cancelled'], 4, queued);
    await until('gated pods', () => podsOf('cancelled').length === 4);
    await client.mergePatch(resource, 'default', 'cancelled', { spec: { suspend: true } });
    await until('the release of the gated pods', () => podsOf('cancelled').length === 0);
    await replaceOneWorker('first');
    assert.deepEqual([boundPodsOf('second'), statusOf('second').goodput?.state], [[], 'Queued']);

    await client.mergePatch(resource, 'default', 'first', { spec: { suspend: true } });
    await untilRunning('second');
    await client.mergePatch(resource, 'default', 'first', { spec: { suspend: false } });
    await until('the requeued pods', () => statusOf('first').attempt === 3 && podsOf('first').length === 4);
    await finish('second');
    await untilRunning('first');
    assert.partialDeepStrictEqual(statusOf('first'), { attempt: 3, avoidedNodes: { required: true } });
  });
});
