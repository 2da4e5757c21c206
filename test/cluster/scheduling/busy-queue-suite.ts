/**
 * Faults and edits while another job waits. The scenarios run concurrently, each with its own namespace, queue and
 * nodes. The operator and Kueue are killed once in the middle.
 */
import assert from 'node:assert/strict';
import type { ChildProcess } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import type { Pod } from '@hayate/operator/kube/core.ts';
import { hasQuota, isOnHold, kueueResources, trueCondition } from '@hayate/operator/kube/kueue.ts';
import { apply, client, kubectl } from '../kubernetes.ts';
import { changingNodes } from './changing-nodes.ts';
import { respawn, spawnOperator, stop, until } from './control-plane.ts';
import { jobs, nodes } from './fixture.ts';
import { apiVersion, installKueue, spawnKueue } from './kueue.ts';
import { admitted, gpu, leftQueue, queueLabel, type Scenario, setStatus, Tenant, workloads } from './tenant.ts';

/** A grace period that outlasts the restarts. */
const patient = {
  workers: {
    replicas: 2,
    processesPerWorker: 8,
    resourceName: gpu,
    template: { spec: { terminationGracePeriodSeconds: 600 } },
  },
};

const replacesNode =
  (queueingStrategy: string): Scenario =>
  async (tenant) => {
    await tenant.create({ nodes: 3, quota: 16, hasTopology: true, spec: { queueingStrategy } });
    await tenant.fill();
    return async () => {
      tenant.assertAvoids(await tenant.failWorker(18));
      assert.ok(
        tenant.pods().some(({ metadata }) => metadata.name === 'old-w0-a1'),
        'the survivor was replaced',
      );
      assert.equal(tenant.status().restarts?.counted, 1);
      tenant.assertKeptPlace();
    };
  };

/**
 * Kueue's scheduler takes the head of a queue first, and reads the free quota afterwards. If the older job releases its
 * quota in between, Kueue admits the younger job. Under StrictFIFO, the scheduler tries the head every 10 ms. The
 * younger job is therefore inactive while the older job releases its quota, and competes once the older job waits.
 */
const blocksQueueWithoutSpare: Scenario = async (tenant) => {
  await tenant.create({ nodes: 2, quota: 16, hasTopology: true });
  await tenant.fill();
  await tenant.setActive('young', false);
  const { uid } = tenant.workload()!.metadata;
  const pendingWorkloads = '--output=jsonpath={.status.pendingWorkloads}';
  return async () => {
    const faulty = await tenant.failWorker(18);
    await nodes.terminate(tenant.pods().find(({ spec }) => spec.nodeName === faulty)!, 18);
    await tenant.until('the wait for a node', () => /topology.* avoids fake-/.test(tenant.message('Admitted')));
    assert.equal(tenant.workload()!.metadata.uid, uid);
    assert.ok(!leftQueue.has(`${tenant.name}/old`), 'the older job left the queue');

    // The quota and both nodes are free, so only the order of the queue keeps the younger job waiting.
    await tenant.setActive('young', true);
    await tenant.until('both jobs to wait', async () => {
      tenant.assertKeptPlace();
      return (await kubectl('get', 'clusterqueue', tenant.name, pendingWorkloads)) === '2';
    });
    await apply(nodes.manifest(`fake-${tenant.name}-new`, { pool: tenant.name }));
    await tenant.until('the admission', () => {
      tenant.assertKeptPlace();
      return hasQuota(tenant.workload()!);
    });
    await tenant.untilRunning('old', 2);
    tenant.assertAvoids(faulty);
    tenant.assertKeptPlace();
  };
};

const scenarios: Record<string, Scenario> = {
  ...changingNodes,
  'replaces a faulty node under StrictFIFO': replacesNode('StrictFIFO'),
  'replaces a faulty node under BestEffortFIFO': replacesNode('BestEffortFIFO'),
  'keeps its place without a spare node under StrictFIFO': blocksQueueWithoutSpare,

  async 'keeps its place without a spare node under BestEffortFIFO'(tenant) {
    await tenant.create({ nodes: 2, quota: 16, hasTopology: true, spec: { queueingStrategy: 'BestEffortFIFO' } });
    await tenant.fill();
    return async () => {
      await tenant.failWorker(18);
      tenant.assertKeptPlace();
    };
  },

  async 'leaves a faulty node that Kueue would choose again'(tenant) {
    await tenant.create({ nodes: 2, quota: 2, hasTopology: true });
    await tenant.fill(1);
    const faulty = tenant.worker(1).spec.nodeName!;
    nodes.faults.set(faulty, 18);
    await nodes.terminate(tenant.worker(1), 18);
    return async () => {
      await tenant.untilRunning('old', 1);
      await tenant.until('the removal of old pods', () => tenant.pods().length === 2);
      tenant.assertAvoids(faulty);
      tenant.assertKeptPlace();
    };
  },

  async 'leaves a node that has lost a GPU'(tenant) {
    await tenant.create({ nodes: 4, quota: 16, hasTopology: true });
    await tenant.fill(8, { limits: { startupSeconds: 60 } });
    const node = tenant.worker(1).spec.nodeName!;
    await setStatus(`node/${node}`, { allocatable: { [gpu]: '7' } });
    return async () => {
      tenant.assertAvoids(await tenant.failWorker(134));
      const { restarts, failures } = tenant.status();
      assert.equal(restarts?.counted, 1);
      assert.match(failures!.find((each) => each.node === node)!.message, /cannot take the pod.*Insufficient/);
      tenant.assertKeptPlace();
    };
  },

  async 'keeps running if its queue label has a typo'(tenant) {
    await tenant.create({ nodes: 2, quota: 16 });
    await tenant.fill();
    return async () => {
      await tenant.edit('old', { metadata: { labels: { [queueLabel]: 'typo' } } });
      await tenant.until('the note', () => tenant.message('Admitted').includes('queue typo has no effect'));
      await tenant.edit('old', { metadata: { labels: { [queueLabel]: tenant.name } } });
      await tenant.until('the end of the note', () => !tenant.message('Admitted').includes('typo'));
      assert.partialDeepStrictEqual(tenant.status(), { phase: 'Running', attempt: 1 });
      tenant.assertKeptPlace();
    };
  },

  async 'passes its admission check again after a change of size'(tenant) {
    const check = { apiVersion, kind: 'AdmissionCheck', metadata: { name: 'capacity' } };
    await apply({ ...check, spec: { controllerName: 'example.com/capacity' } });
    const lastTransitionTime = new Date().toISOString();
    const conditions = [{ type: 'Active', status: 'True', reason: 'Active', message: '', lastTransitionTime }];
    await setStatus('admissioncheck/capacity', { conditions });
    const admissionChecksStrategy = { admissionChecks: [{ name: 'capacity' }] };
    await tenant.create({ nodes: 3, quota: 3, spec: { admissionChecksStrategy } });
    const approve = async () => {
      await tenant.until('the check', () => /capacity is Pending/.test(tenant.message('Admitted')));
      const admissionChecks = [{ name: 'capacity', state: 'Ready', message: '', lastTransitionTime }];
      const { name } = tenant.workload()!.metadata;
      const write = () =>
        client.patchStatus(kueueResources.workloads, tenant.name, name, { status: { admissionChecks } });
      await until("Kueue's webhook", () =>
        write().then(
          () => true,
          () => false,
        ),
      );
    };
    await tenant.submit('old', 1);
    await approve();
    await tenant.untilRunning('old');
    return async () => {
      await tenant.edit('old', { spec: { suspend: true } });
      await tenant.until('the release', () => !hasQuota(tenant.workload()!));
      // The controller of ProvisioningRequests deletes the old one only for this condition.
      assert.ok(trueCondition(tenant.workload()!, 'Evicted'));
      await tenant.edit('old', { spec: { suspend: false, workers: { replicas: 3 } } });
      await tenant.until('the reservation', () => hasQuota(tenant.workload()!));
      assert.partialDeepStrictEqual(tenant.workload(), {
        status: { admission: { podSetAssignments: [{ count: 3 }] } },
      });
      await approve();
      await tenant.untilRunning('old', 1);
    };
  },

  async 'is booked with its GPUs despite a LimitRange'(tenant) {
    await tenant.create({ nodes: 2, quota: 8 });
    const limits = [{ type: 'Container', default: { [gpu]: 0 }, defaultRequest: { [gpu]: 0 } }];
    await apply({
      apiVersion: 'v1',
      kind: 'LimitRange',
      metadata: { name: 'none', namespace: tenant.name },
      spec: { limits },
    });
    return async () => {
      await tenant.submit('young');
      await tenant.until('the verdict', () => /insufficient quota/.test(tenant.message('Admitted', 'young')));
      tenant.assertKeptPlace();
    };
  },

  async 'frees its quota only with its GPUs when it fails'(tenant) {
    await tenant.create({ nodes: 2, quota: 16 });
    await tenant.fill(8, { failurePolicy: { maxRestarts: 0 }, cleanup: { pods: 'None' } });
    return async () => {
      const node = tenant.worker(0).spec.nodeName!;
      nodes.stopped.add(node);
      await nodes.terminate(tenant.worker(1), 1);
      await tenant.until('the deletion', () => tenant.worker(0).metadata.deletionTimestamp !== undefined);
      tenant.assertKeptPlace();
      nodes.stopped.delete(node);
      await nodes.terminate(tenant.worker(0), 143);
      await tenant.untilRunning('young');
      assert.equal(tenant.worker(1).status?.phase, 'Failed');
    };
  },

  async "is ready for Kueue's waitForPodsReady while its workers start"(tenant) {
    await tenant.create({ nodes: 2, quota: 16 });
    for (const index of [0, 1]) nodes.unready.add(`fake-${tenant.name}-${index}`);
    return async () => {
      await tenant.submit('old');
      await tenant.until('PodsReady', () => !!tenant.workload() && !!trueCondition(tenant.workload()!, 'PodsReady'));
      assert.equal(tenant.status().workers?.ready, 0);
    };
  },

  async 'fails if it keeps filling the disk'(tenant) {
    await tenant.create({ nodes: 2, quota: 16 });
    await tenant.fill(8, { failurePolicy: { maxRestarts: 2, backoff: { initialSeconds: 0.1, maxSeconds: 0.2 } } });
    const message = 'The node was low on resource: ephemeral-storage. Container worker was using 90Gi, request is 0';
    const conditions = [{ type: 'DisruptionTarget', status: 'True', reason: 'TerminationByKubelet', message }];
    return async () => {
      for (let attempt = 1; attempt <= 4; attempt++) {
        await tenant.untilRunning('old', attempt - 1);
        tenant.assertKeptPlace();
        const pod: Pod = tenant.worker(1);
        await nodes.terminate({ ...pod, status: { ...pod.status, conditions } }, 137);
      }
      await tenant.untilRunning('young');
      assert.match(tenant.message('Running'), /requests\.ephemeral-storage.*maxRestarts \(2\) is reached/);
    };
  },

  async 'succeeds if it is preempted during its export'(tenant) {
    await tenant.create({ nodes: 2, quota: 16 });
    await tenant.fill(8, patient);
    await tenant.preemptDuringExport();
    return async () => {
      await tenant.finishExport();
      await tenant.untilRunning('urgent');
      assert.partialDeepStrictEqual(tenant.status(), { phase: 'Succeeded', attempt: 1 });
    };
  },

  async 'names a deleted node, and does not count it'(tenant) {
    await tenant.create({ nodes: 3, quota: 16, hasTopology: true });
    await tenant.fill(8, { failurePolicy: { maxRestarts: 0 } });
    return async () => {
      const node = tenant.worker(1).spec.nodeName!;
      await nodes.delete(node);
      await tenant.untilRunning('old', 1);
      assert.equal(tenant.status().failures?.at(-1)?.message, `node ${node} was deleted`);
      tenant.assertKeptPlace();
    };
  },

  async 'is healthy for Helm while it runs, and failed after it has failed'(tenant) {
    await tenant.create({ nodes: 2, quota: 16 });
    await tenant.helmUpgrade('100s');
    await tenant.untilRunning('old');
    return async () => {
      await tenant.helmUpgrade('100s');
      await nodes.terminate(tenant.worker(1), 2);
      await tenant.until('the failure', () => tenant.status().phase === 'Failed');
      await assert.rejects(tenant.helmUpgrade('20s'), /status: Failed/);
    };
  },
};

const outages = 'succeeds, or loses its pods with its deletion, if its export ends while the operator is down';

const uninstalls = "loses its pods and its Workload to the guide's commands for Kueue, unlike a job outside the queue";

/** Runs the guide's commands for one namespace, and then its commands for the whole cluster. */
async function followUninstallGuide(namespace: string): Promise<void> {
  const livePods = () => nodes.pods.store.list().filter(({ metadata }) => metadata.deletionTimestamp === undefined);
  const isQueued = ({ metadata }: Pod) => metadata.annotations?.['kueue.x-k8s.io/workload'] !== undefined;
  const outside = livePods().filter((pod) => !isQueued(pod) && pod.status?.phase === 'Running');
  assert.ok(outside.length > 0 && livePods().some(isQueued));
  const guide = readFileSync('docs/guides/install.md', 'utf8');
  const commands = guide.match(/(?<=^kubectl )delete (?:pods|workloads).*$/gm) ?? [];
  const runCommandsWith = async (scope: string) => {
    for (const command of commands.filter((each) => each.includes(scope)))
      await kubectl(...command.replace('team-a', namespace).split(' '), '--wait=false');
  };
  const queued = () => [...workloads.store.list(), ...livePods().filter(isQueued)].map(({ metadata }) => metadata);
  const isInNamespace = (metadata: Pod['metadata']) => metadata.namespace === namespace;
  const others = queued().filter((metadata) => !isInNamespace(metadata));
  assert.ok(others.length > 0 && queued().some(isInNamespace));
  await runCommandsWith('--namespace team-a');
  await until("the release of one namespace's quota", () => !queued().some(isInNamespace));
  assert.ok(others.every(({ uid }) => queued().some((metadata) => metadata.uid === uid)));
  await runCommandsWith('--all-namespaces');
  await until('the release of all quota', () => workloads.store.list().length === 0 && !livePods().some(isQueued));
  const left = new Set(livePods().map(({ metadata }) => metadata.uid));
  assert.ok(outside.every(({ metadata }) => left.has(metadata.uid)));
}

/**
 * These scenarios start all at once, and can overload the API server of a busy machine. An operator that then loses its
 * lease exits, and no Deployment restarts it here.
 */
const withoutElection = { electsLeader: false };

describe('a job in a busy queue', function () {
  // All scenarios run side by side, in one hook.
  this.timeout(1_200_000);
  const errors = new Map<string, unknown>();
  let operator: ChildProcess;
  let kueue: ChildProcess;

  /** Returns undefined if a step of the scenario fails, and keeps the error for its test. */
  async function attempt<T>(title: string, tenant: Tenant, step: (() => Promise<T>) | undefined) {
    try {
      return await step?.();
    } catch (error) {
      errors.set(title, error);
      console.error(
        title,
        JSON.stringify([tenant.status(), tenant.workload()?.status, tenant.pods().map(({ status }) => status)]),
      );
      return undefined;
    }
  }

  before(async () => {
    await installKueue();
    [operator, kueue] = await Promise.all([spawnOperator('auto', withoutElection), spawnKueue()]);
    workloads.onChange(({ object }) => {
      const job = `${object.metadata.namespace}/${object.metadata.ownerReferences?.[0]?.name}`;
      if (hasQuota(object)) admitted.add(job);
      if (isOnHold(object) || object.spec.active === false) leftQueue.add(job);
    });
    for (const reflector of [jobs, workloads]) reflector.start();
    await apply(
      {
        apiVersion,
        kind: 'Topology',
        metadata: { name: 'hosts' },
        spec: { levels: [{ nodeLabel: 'kubernetes.io/hostname' }] },
      },
      { apiVersion, kind: 'WorkloadPriorityClass', metadata: { name: 'urgent' }, value: 100 },
    );
    const [unattended, deleted, orphaned] = [new Tenant('unattended'), new Tenant('deleted'), new Tenant('orphaned')];
    const exporting = [unattended, deleted, orphaned];
    const filling = exporting.map(async (tenant) => {
      await tenant.create({ nodes: 2, quota: 16 });
      await tenant.fill(8, patient);
    });
    const prepared = await Promise.all(
      Object.entries(scenarios).map(async ([title, prepare], index) => {
        const tenant = new Tenant(`t${index}`);
        return { title, tenant, disturb: await attempt(title, tenant, () => prepare(tenant)) };
      }),
    );
    await Promise.all(filling);
    await stop(kueue);
    const restart = async () => {
      kueue = await spawnKueue();
      const delayMs = Math.round(2000 * Math.random());
      console.log(`      the operator restarts ${delayMs} ms after Kueue`);
      await setTimeout(delayMs);
      operator = await respawn(operator);
    };
    await Promise.all([restart(), ...prepared.map(({ title, tenant, disturb }) => attempt(title, tenant, disturb))]);

    await attempt(outages, unattended, async () => {
      await Promise.all(exporting.map((tenant) => tenant.preemptDuringExport()));
      await stop(operator);
      await Promise.all(exporting.map((tenant) => tenant.finishExport()));
      await kubectl('delete', 'trainingjob', 'old', '--namespace', deleted.name);
      await kubectl('delete', 'trainingjob', 'old', '--namespace', orphaned.name, '--cascade=orphan');
      await unattended.until('the exit', () => unattended.worker(0)?.metadata.deletionGracePeriodSeconds !== 600);
      operator = await spawnOperator('auto', withoutElection);
      await Promise.all([unattended, deleted].map((tenant) => tenant.untilRunning('urgent')));
      assert.partialDeepStrictEqual(unattended.status(), { phase: 'Succeeded', attempt: 1 });
      await deleted.until('the removal of all pods', () => unattended.pods().length + deleted.pods().length === 0);
      await orphaned.until('the removal of rank 0', () => !orphaned.worker(0));
    });

    await stop(operator);
    nodes.stopped.clear();
    await attempt(uninstalls, unattended, () => followUninstallGuide(unattended.name));
    await kubectl('delete', 'trainingjobs', '--all', '--all-namespaces', '--wait=false');
    await kubectl('delete', 'pods', '--all', '--all-namespaces', '--force', '--wait=false');
    await kubectl('delete', 'nodes', '--selector=pool!=fake', '--wait=false');
  });
  after(() => Promise.all([stop(operator), stop(kueue), workloads.close()]));

  for (const title of [...Object.keys(scenarios), outages, uninstalls])
    it(title, () => assert.ifError(errors.get(title)));
});
