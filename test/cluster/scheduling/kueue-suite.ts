import assert from 'node:assert/strict';
import type { ChildProcess } from 'node:child_process';
import { readFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { resource } from '@hayate/crds/trainingjob.ts';
import { kueueResources, trueCondition, type Workload } from '@hayate/operator/kube/kueue.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { discardingTemplate } from '@hayate/operator/trainingjob/testing/simulated-cluster.ts';
import { indexOf } from '@hayate/operator/trainingjob/worker-pod.ts';
import { apply, client, kubectl, reflectorOf } from '../kubernetes.ts';
import { files, gpuJob, spawnOperator, stop, until } from './control-plane.ts';
import { startProcessNode } from './fake-nodes.ts';
import { finish, jobs, nodes, podsOf, reasonOf, replaceOneWorker, running, statusOf, untilRunning } from './fixture.ts';
import { apiVersion, createQueue, installKueue, removeKueue, spawnKueue } from './kueue.ts';

const workloads = reflectorOf<Workload>(kueueResources.workloads);
const workloadOf = (job: string) =>
  workloads.store.list().find(({ metadata }) => metadata.ownerReferences?.[0]?.name === job);
const admittedOf = (job: string) => conditionOf(statusOf(job), 'Admitted');
const edit = (job: string, patch: object) => client.mergePatch(resource, 'default', job, patch);
const setActive = (job: string, active: boolean) =>
  client.mergePatch(kueueResources.workloads, 'default', workloadOf(job)!.metadata.name, { spec: { active } });
const untilMessage = (job: string, pattern: RegExp) =>
  until(`${job} to report ${pattern}`, () => pattern.test(conditionOf(statusOf(job), 'Running')?.message ?? ''));

/** A job that fails at the first restart that is counted. */
function enqueue(name: string, queueName: string | undefined, replicas: number, labels = {}, spec = {}) {
  const job = gpuJob(name, replicas, { scheduling: { queueName }, failurePolicy: { maxRestarts: 0 }, ...spec });
  return client.create(resource, { ...job, metadata: { ...job.metadata, labels } });
}

async function createTopologyQueue(): Promise<void> {
  const levels = [{ nodeLabel: 'rack' }, { nodeLabel: 'kubernetes.io/hostname' }];
  await apply({ apiVersion, kind: 'Topology', metadata: { name: 'racks' }, spec: { levels } });
  await createQueue('racks', 32, { nodeLabels: { pool: 'fake' }, topologyName: 'racks' });
}

/** Grace periods with which running pods were deleted. Rank 0 saves its checkpoint in that time. */
const gracePeriods = new Map<string, number | undefined>();

async function untilStoppedGracefully(job: string): Promise<void> {
  await until(`${job} to stop`, () => statusOf(job).phase === 'Queued' && podsOf(job).length === 0);
  assert.equal(gracePeriods.get(`${job}-w0-a${statusOf(job).attempt}`), 30);
  assert.equal(statusOf(job).restarts?.counted, 0);
}

describe('32 GPUs with Kueue', () => {
  let operator: ChildProcess;
  let kueue: ChildProcess | undefined;
  before(async () => {
    operator = await spawnOperator('auto');
    jobs.start();
    nodes.pods.onChange(({ object: { metadata, status } }) => {
      if (metadata.deletionTimestamp && status?.phase === 'Running')
        gracePeriods.set(metadata.name, metadata.deletionGracePeriodSeconds);
    });
    await enqueue('early', 'gpus', 1);
    await until('a report of the missing API', () => reasonOf('early') === 'GangSchedulerUnavailable');
    await installKueue();
    workloads.start();
    kueue = await spawnKueue();
    await until('a report of the missing queue', () => reasonOf('early') === 'QueueNotFound');
    await createQueue('gpus', 4, { nodeLabels: { rack: 'r1' } });
    await apply({ apiVersion, kind: 'WorkloadPriorityClass', metadata: { name: 'urgent' }, value: 100 });
    await untilRunning('early');
    await finish('early');
  });
  afterEach(async function () {
    if (this.currentTest?.state === 'failed')
      for (const { metadata, status } of workloads.store.list()) console.error(metadata.name, JSON.stringify(status));
    // The garbage collector discovers a new CRD only after up to 30 s.
    await kubectl('delete', 'trainingjobs,workloads.kueue.x-k8s.io', '--all');
  });
  after(() => Promise.all([stop(operator), stop(kueue)]));

  it('admit jobs in turn to the nodes of their flavor, with one Workload each', async () => {
    await enqueue('first', 'gpus', 4, {}, { failurePolicy: {} });
    await untilRunning('first');
    const { uid } = workloadOf('first')!.metadata;
    await until('the PodsReady condition', () => trueCondition(workloadOf('first')!, 'PodsReady') !== undefined);
    await enqueue('second', 'gpus', 4);
    await untilMessage('second', /insufficient unused quota/);
    await replaceOneWorker('first');
    assert.ok(podsOf('first').every(({ spec }) => /^fake-[13]$/.test(spec.nodeName!)));
    assert.deepEqual(podsOf('second'), []);
    assert.partialDeepStrictEqual(statusOf('second'), { phase: 'Queued', goodput: { state: 'Queued' } });

    await edit('first', { spec: { suspend: true } });
    await untilRunning('second');
    await edit('first', { spec: { suspend: false } });
    await untilMessage('first', /insufficient unused quota/);
    await finish('second');
    await untilRunning('first');
    assert.deepEqual([statusOf('first').attempt, workloadOf('first')?.metadata.uid], [3, uid]);
  });

  it('give a job no Workload until its dependency has succeeded', async () => {
    const after = (name: string) => ({ dependsOn: [{ name, status: 'Complete' }] });
    await enqueue('dpo', 'gpus', 4, {}, after('sft'));
    await until('a report of the missing job', () => reasonOf('dpo') === 'DependencyNotFound');
    await enqueue('sft', 'gpus', 2, {}, { cleanup: { ttlSecondsAfterFinished: 0 } });
    await enqueue('other', 'gpus', 2);
    await Promise.all([untilRunning('sft'), untilRunning('other')]);
    assert.deepEqual([workloadOf('dpo'), podsOf('dpo')], [undefined, []]);
    assert.match(
      await kubectl('get', 'tj/dpo', '--output=wide'),
      /dpo +Waiting +0\/4 .*waiting for job sft to succeed/,
    );
    await assert.rejects(edit('dpo', { spec: after('other') }), /dependsOn is immutable/);

    await finish('sft');
    await untilMessage('dpo', /insufficient unused quota/);
    await finish('other');
    await untilRunning('dpo');
  });

  it('stop a job at its time limit or when it is deactivated, until it is reactivated', async () => {
    await enqueue('limited', 'gpus', 2, { 'kueue.x-k8s.io/max-exec-time-seconds': '5' });
    await until('the time limit', () => /MaximumExecutionTimeExceeded/.test(admittedOf('limited')?.message ?? ''));
    await untilStoppedGracefully('limited');
    await edit('limited', { metadata: { labels: null } });
    await until('the new limit', () => workloadOf('limited')!.spec.maximumExecutionTimeSeconds === undefined);
    await setTimeout(1000);
    assert.deepEqual([admittedOf('limited')?.reason, statusOf('limited').attempt], ['Deactivated', 1]);
    await setActive('limited', true);
    await untilRunning('limited');

    await setActive('limited', false);
    await untilStoppedGracefully('limited');
    await enqueue('next', 'gpus', 4);
    await untilRunning('next');
    assert.equal(admittedOf('limited')?.reason, 'Deactivated');
  });

  it('keep the place of a preempted job, and pass on a changed priority', async () => {
    await enqueue('old', 'gpus', 4);
    await untilRunning('old');
    // Kueue orders by creation time, which has a resolution of one second.
    await setTimeout(1000);
    await enqueue('young', 'gpus', 4);
    await untilMessage('young', /insufficient unused quota/);
    await enqueue('urgent', 'gpus', 4, { 'kueue.x-k8s.io/priority-class': 'urgent' });
    await untilRunning('urgent');
    await untilStoppedGracefully('old');
    assert.equal(conditionOf(statusOf('old'), 'Restarting')?.reason, 'Preempted');
    await edit('urgent', { spec: { suspend: true } });
    await untilRunning('old');
    assert.equal(statusOf('young').attempt, undefined);

    await edit('young', { metadata: { labels: { 'kueue.x-k8s.io/priority-class': 'urgent' } } });
    await untilRunning('young');
    assert.deepEqual(running(), ['young']);
  });

  it('let the real workers of a preempted job save a checkpoint, and resume from it', async () => {
    await using _node = await startProcessNode('processes');
    await createQueue('cpus', 1, { nodeLabels: { pool: 'processes' } }, 'cpu');
    const containers = [{ name: 'worker', resources: { requests: { cpu: '500m' } } }];
    const program = { module: path.resolve(import.meta.dirname, '../../e2e/programs/small.ts') };
    const spec = {
      workers: { replicas: 2, template: { spec: { containers, ...discardingTemplate.spec } } },
      training: { program, parameters: { batchMs: 100 }, globalBatchSize: 8, steps: 1_000_000 },
      checkpoint: { everySteps: 1_000_000 },
    };
    await enqueue('victim', 'cpus', 2, {}, spec);
    await until('the first steps', () => (statusOf('victim').progress?.step ?? 0) > 0);
    const { step } = statusOf('victim').progress!;
    const short = { ...spec, training: { ...spec.training, steps: 1 } };
    await enqueue('intruder', 'cpus', 2, { 'kueue.x-k8s.io/priority-class': 'urgent' }, short);
    await untilStoppedGracefully('victim');
    await until('the checkpoint', () => statusOf('victim').checkpoint !== undefined);
    const saved = statusOf('victim').checkpoint!.step;
    assert.ok(saved >= step, `trained for at least ${step} steps, but saved ${saved}`);

    await until('the next attempt', () => statusOf('victim').attempt === 2 && running().includes('victim'));
    const { uid } = podsOf('victim').find((pod) => indexOf(pod) === 0)!.metadata;
    const log = path.join(files, `processes/logs/default_victim-w0-a2_${uid}.log`);
    await until('the resumption', () => readFileSync(log, 'utf8').includes(`from step ${saved} to`));
    await edit('victim', { spec: { suspend: true } });
    await until('the last checkpoint', () => podsOf('victim').length === 0);
  });

  it('place neighboring ranks together, and replace a faulty node', async () => {
    await createTopologyQueue();
    const metadata = { annotations: { 'kueue.x-k8s.io/podset-preferred-topology': 'rack' } };
    const workers = { replicas: 6, processesPerWorker: 4, resourceName: 'nvidia.com/gpu', template: { metadata } };
    await enqueue('racks', 'racks', 6, {}, { workers, failurePolicy: {} });
    await untilRunning('racks');
    const placement = () =>
      podsOf('racks')
        .sort((a, b) => indexOf(a) - indexOf(b))
        .map(({ spec }) => spec.nodeName!);
    const changes = (values: unknown[]) => values.filter((value, at) => at > 0 && value !== values[at - 1]).length;
    assert.deepEqual([changes(placement()), changes(placement().map((node) => Number(node.at(-1)) % 2))], [2, 1]);

    const { uid } = workloadOf('racks')!.metadata;
    const faulty = placement()[1]!;
    nodes.faults.set(faulty, 18);
    await nodes.terminate(podsOf('racks').find((pod) => indexOf(pod) === 1)!, 18);
    await until('the recovery', () => statusOf('racks').attempt === 2 && running().includes('racks'));
    assert.ok(!placement().includes(faulty));
    assert.deepEqual([statusOf('racks').restarts?.counted, workloadOf('racks')?.metadata.uid], [1, uid]);

    // The job does not fit without two nodes.
    nodes.faults.clear();
    await nodes.terminate(podsOf('racks')[0]!, 18);
    await until(
      'the fallback',
      () => statusOf('racks').avoidedNodes?.required === false && running().includes('racks'),
    );
  });

  it('move a worker off a drained node of its topology, without counting a failure', async () => {
    await createTopologyQueue();
    const workers = { replicas: 2, processesPerWorker: 8, resourceName: 'nvidia.com/gpu' };
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 16, steps: 1000 };
    await enqueue('drained', 'racks', 2, {}, { workers, training });
    await untilRunning('drained');
    const { metadata, spec } = podsOf('drained')[0]!;
    // Kueue notices a cordon only by its taint. If that is late, the replacement is pinned to the same node.
    await kubectl('cordon', spec.nodeName!);
    try {
      await kubectl('delete', 'pod', metadata.name);
      await until('the verdict of the scheduler', () => /unschedulable/.test(JSON.stringify(statusOf('drained'))));
      await kubectl('taint', 'node', spec.nodeName!, 'drained:NoSchedule');
      await until('the outcome', () => /Running|Failed/.test(statusOf('drained').phase!));
      assert.partialDeepStrictEqual(statusOf('drained'), { phase: 'Running', restarts: { counted: 0 } });
    } finally {
      const restored = JSON.stringify({ spec: { taints: null, unschedulable: null } });
      await kubectl('patch', 'node', spec.nodeName!, '--type=merge', `--patch=${restored}`);
    }
  });

  it('queue a job once in a namespace with a default queue', async () => {
    await apply({ apiVersion, kind: 'LocalQueue', metadata: { name: 'default' }, spec: { clusterQueue: 'gpus' } });
    await kubectl('wait', 'localqueue/default', '--for=condition=Active');
    await enqueue('implicit', undefined, 4);
    await untilRunning('implicit');
    assert.deepEqual(
      workloads.store.list().map(({ spec }) => spec.queueName),
      ['default'],
    );
    await kubectl('delete', 'localqueue/default');
  });

  it('explain a deleted Workload and a stopped queue, and heal', async () => {
    const setStopPolicy = (stopPolicy: string) =>
      kubectl('patch', 'clusterqueue/gpus', '--type=merge', `--patch=${JSON.stringify({ spec: { stopPolicy } })}`);
    await enqueue('tossed', 'gpus', 2);
    await untilRunning('tossed');
    await setStopPolicy('HoldAndDrain');
    await untilStoppedGracefully('tossed');
    await untilMessage('tossed', /ClusterQueue.* (inactive|stopped)/);
    await setStopPolicy('None');
    await untilRunning('tossed');

    await kubectl('delete', 'workloads.kueue.x-k8s.io', '--all');
    await until('another admission', () => statusOf('tossed').attempt === 3 && running().includes('tossed'));
    assert.equal(gracePeriods.get('tossed-w0-a2'), 30);
    assert.match(await kubectl('events', '--for=trainingjob/tossed'), /WorkloadDeleted/);
  });

  it('keep jobs running while Kueue is down, explain its outage and its removal, and heal', async () => {
    await enqueue('steady', 'gpus', 2);
    await untilRunning('steady');
    await stop(kueue);
    await enqueue('late', 'gpus', 2);
    await untilMessage('late', /failed calling webhook "workloads.kueue.x-k8s.io"/);
    kueue = await spawnKueue();
    await untilRunning('late');
    assert.partialDeepStrictEqual(statusOf('steady'), { phase: 'Running', attempt: 1 });

    await stop(kueue);
    await workloads.close();
    await removeKueue();
    await untilStoppedGracefully('steady');
    await untilMessage('steady', /install Kueue/);
    await installKueue();
    kueue = await spawnKueue();
    await untilRunning('steady');
  });
});
