/** Jobs as tenants write them, with their own commands, credentials and init containers, and beside other tenants. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { pipeline } from 'node:stream/promises';
import { setTimeout as sleep } from 'node:timers/promises';
import { apiVersion, resource } from '@hayate/crds/trainingjob.ts';
import { hostnameLabel } from '@hayate/operator/kube/core.ts';
import { apply, kubectl, run } from '../kubernetes.ts';
import { assertExcused, assertSaid, sizesOf } from './scenarios.ts';
import { firstNodeAddress } from './site.ts';
import { assertBlamesNobody, brokenNodeSeconds, serveData, startOnBrokenNode } from './stalls.ts';
import type { Scenario, Trial } from './trial.ts';

const image = process.env['HAYATE_TEST_WORKER_IMAGE'];
const pair = { replicas: 2, minReplicas: 1 };
const device = { limits: { 'example.com/device': 1 } };

export const applySecret = (name: string, stringData: object) =>
  apply({ apiVersion: 'v1', kind: 'Secret', metadata: { name }, stringData });

/** Creates another workload's idle pod. */
async function createForeignPod(name: string, nodeSelector: object, resources: object): Promise<AsyncDisposable> {
  const containers = [{ name: 'idle', image, command: ['sleep', '1d'], resources }];
  const spec = { nodeSelector, terminationGracePeriodSeconds: 0, containers };
  await apply({ apiVersion: 'v1', kind: 'Pod', metadata: { name }, spec });
  return { [Symbol.asyncDispose]: async () => void (await kubectl('delete', 'pod', name)) };
}

/** Starts another workload's idle pod, and resolves once that pod has `node`. */
export async function placeForeignPod(
  name: string,
  node: string,
  resources: object = device,
): Promise<AsyncDisposable> {
  const pod = await createForeignPod(name, { [hostnameLabel]: node }, resources);
  await kubectl('wait', `pod/${name}`, '--for=condition=PodScheduled', '--timeout=1m');
  return pod;
}

/** Creates another workload's pod, which takes the first device of the pool that becomes free. */
export function queueForeignPod({ pool }: Trial): Promise<AsyncDisposable> {
  return createForeignPod(`waiter-${pool.name}`, { pool: pool.name }, device);
}

/** As the user `tenant`, creates a job and writes the status "resizing until 2099". */
async function forgeResize(namespace: string, name: string, spec: object): Promise<void> {
  const asAdmin = ['--as=tenant', '--namespace', namespace];
  const training = { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: 1 };
  const job = { apiVersion, kind: resource.kind, metadata: { name }, spec: { training, ...spec } };
  await run('kubectl', [...asAdmin, 'create', '--filename=-'], JSON.stringify(job));
  const lastTransitionTime = '2026-01-01T00:00:00Z';
  const conditions = [{ type: 'Restarting', status: 'True', reason: 'Resized', message: '', lastTransitionTime }];
  const status = { phase: 'Restarting', conditions, restarts: { counted: 0, nextTime: '2099-01-01T00:00:00Z' } };
  const patch = ['--subresource=status', '--type=merge', `--patch=${JSON.stringify({ status })}`];
  await kubectl(...asAdmin, 'patch', 'trainingjob', name, ...patch);
}

/** Makes `node` pull through a proxy that passes only a trickle until `durationMs` after its first request. */
async function slowDownPulls({ pool, ports }: Trial, node: string, durationMs: number): Promise<Disposable> {
  let endMs: number | undefined;
  async function* trickle(chunks: AsyncIterable<Buffer>) {
    endMs ??= performance.now() + durationMs;
    for await (const chunk of chunks) {
      if (performance.now() < endMs) await sleep(500);
      yield chunk;
    }
  }
  const proxy = createServer((client) => {
    const registry = connect(ports.Registry, firstNodeAddress);
    // The kubelet closes its connections at any time.
    void Promise.allSettled([pipeline(client, registry), pipeline(registry, trickle, client)]);
  });
  await once(proxy.listen(0, firstNodeAddress), 'listening');
  const host = `[host.'http://${firstNodeAddress}:${(proxy.address() as AddressInfo).port}']`;
  const folder = `/run/registries/localhost:${ports.Registry}`;
  await pool.shell(node, `mkdir -p ${folder}; echo "${host}" >${folder}/hosts.toml`);
  await pool.exec(node, 'mount', '--bind', '/run/registries', '/mnt/conf/registries');
  return { [Symbol.dispose]: () => void proxy.close() };
}

export const tenants = {
  'wrong-keys': {
    title: 'a Secret has wrong S3 keys for two minutes, and a pod is deleted',
    async run(trial) {
      const { name } = trial.pool;
      await applySecret(name, trial.s3Env);
      const job = await trial.train(2, {
        replicas: 2,
        container: { envFrom: [{ secretRef: { name } }] },
        // Every rank of a sharded job needs the storage.
        spec: { memory: { sharding: 'Optimizer' }, failurePolicy: { maxRestarts: 0 } },
      });
      await trial.recoverFrom(async () => {
        await applySecret(name, { ...trial.s3Env, AWS_SECRET_ACCESS_KEY: 'wrong' });
        await kubectl('delete', 'pod', job.worker(1)!.metadata.name, '--wait=false');
        await sleep(120_000);
        await applySecret(name, trial.s3Env);
      });
      const { restarts, attempt = 0 } = await job.untilSucceeded();
      assert.deepEqual([restarts?.counted, job.waits.has('Credentials')], [0, true]);
      assert.ok(attempt <= 5, `${attempt} attempts`);
      assertBlamesNobody(job);
    },
  },
  pinned: {
    title: "a job that is pinned to a node cannot reach its data, beside another tenant's node",
    async run(trial) {
      const { pool } = trial;
      using data = await serveData();
      const [own = '', other = ''] = await pool.add(2);
      await using _neighbor = await placeForeignPod(`other-${pool.name}`, other);
      const outage = await pool.block(data.port, [own]);
      const podSpec = { nodeSelector: { [hostnameLabel]: own } };
      const job = await trial.submit({ replicas: 1, parameters: data.parameters, podSpec });
      await job.until('the second attempt', () => job.status.attempt === 2);
      await sleep(30_000);
      await outage[Symbol.asyncDispose]();
      await trial.finish();
      assert.deepEqual([...job.usedNodes], [own]);
    },
  },
  'slow-pull': {
    title: 'a healthy node pulls for two minutes, with imagePullPolicy Always; a spare',
    async run(trial) {
      using proxies = new DisposableStack();
      const slowDown = async (node: string) => proxies.use(await slowDownPulls(trial, node, 120_000));
      const job = await startOnBrokenNode(trial, 'blank', slowDown, { container: { imagePullPolicy: 'Always' } });
      assert.ok(trial.recovery!.seconds > 120);
      assert.equal(job.status.attempt, 1);
      assertBlamesNobody(job);
    },
  },
  'init-hangs': {
    title: 'an init container hangs on one node, with a startup timeout of 120 s; a spare',
    async run(trial) {
      const volumeMounts = [{ name: 'host', mountPath: '/host' }];
      const command = ['sh', '-c', 'test ! -e /host/broken || sleep 1d'];
      const podSpec = {
        initContainers: [{ name: 'check', image, command, volumeMounts }],
        volumes: [{ name: 'host', hostPath: { path: '/run' } }],
      };
      const breakNode = (node: string) => trial.pool.exec(node, 'touch', '/run/broken');
      const spec = { limits: { startupSeconds: 120 } };
      const job = await startOnBrokenNode(trial, 'withImage', breakNode, { podSpec, spec });
      assertSaid(job, '^waiting for Pod: .*init container check holds it up');
      assertExcused(job, trial.pool.nodes[0]!);
    },
  },
  'no-command': {
    title: 'the command of the container does not exist',
    async run(trial) {
      await trial.pool.add(2);
      const spec = { failurePolicy: { maxRestarts: 5, backoff: { initialSeconds: 0 } } };
      const job = await trial.submit({ replicas: 1, container: { command: ['missing'] }, spec });
      await job.until('its end', () => job.status.phase === 'Failed');
      assertSaid(job, '^MaxRestartsReached: .*StartError.*missing');
      assertBlamesNobody(job);
    },
  },
  'disk-full': {
    title: "another pod leaves no byte of the kubelet's disk; a spare, and no restart to spend",
    goalSeconds: brokenNodeSeconds,
    async run(trial) {
      const { pool } = trial;
      const [node = ''] = await pool.add(1);
      await pool.shrinkDisk(node);
      const spec = { failurePolicy: { maxRestarts: 0 } };
      const job = await trial.submit({ replicas: 1, parameters: { batchMs: 1200 }, spec });
      await job.untilCheckpoint();
      await pool.add(1);
      await trial.recoverFrom(() => pool.shell(node, 'cat /dev/zero >/var/lib/kubelet/junk || true'));
      await trial.finish();
      assertExcused(job, node);
    },
  },
  'name-taken': {
    title: 'a job that another has waited for is removed by its TTL, and applied again',
    async run(trial) {
      await trial.pool.add(2);
      const { name } = trial.pool;
      const first = `rival-${name}`;
      const checkpoint = { directory: 's3://models/jobs', resumeFrom: first };
      const job = await trial.submit({
        replicas: 1,
        spec: { dependsOn: [{ name: first }], suspend: true, checkpoint },
      });
      const awaited = await trial.submitRival({
        replicas: 1,
        steps: 10,
        spec: { cleanup: { ttlSecondsAfterFinished: 0 } },
      });
      await job.until('the removal', () => Boolean(job.status.succeededDependencies?.length) && !awaited.status.phase);
      await awaited[Symbol.asyncDispose]();
      const successor = await trial.submitRival({ replicas: 1, parameters: { batchMs: 1000 } });
      await successor.until('step 25', () => successor.step >= 25);
      await kubectl('patch', 'trainingjob', name, '--type=merge', '--patch={"spec": {"suspend": false}}');
      const { progress } = await trial.finish();
      const [{ uid } = assert.fail()] = job.status.succeededDependencies ?? [];
      assert.match(progress?.resumedFrom ?? '', new RegExp(`^the checkpoint of step 10 of job ${first} .*/${uid}/`));
    },
  },
  'neighbor-in-resize': {
    title: "another workload's small pod arrives while a job shrinks, and while it grows",
    async run(trial) {
      const { pool } = trial;
      const [node = ''] = await pool.add(1);
      const job = await trial.submit({
        ...pair,
        parameters: { batchMs: 1500 },
        // The hook stands for a slow last checkpoint.
        container: { lifecycle: { preStop: { exec: { command: ['sleep', '25'] } } } },
        spec: { limits: { startupSeconds: 120 } },
      });
      for (const resizes of [1, 2]) {
        await job.until('a resize', () => sizesOf(job).length === resizes);
        const { attempt } = job.status;
        await using _pod = await placeForeignPod(`other-${pool.name}`, node, { requests: { cpu: '10m' } });
        assert.equal(job.status.attempt, attempt, 'the pod had to wait for the resize');
        if (resizes === 1) await pool.add(1);
      }
      await trial.finish();
      assert.deepEqual(sizesOf(job), [1, 2]);
    },
  },
  'forged-status': {
    title: "another tenant's jobs claim to resize until 2099, and a node joins for a job that has shrunk",
    async run(trial) {
      const { name } = trial.pool;
      const spec = { limits: { startupSeconds: 120 } };
      const job = await trial.train(1, { ...pair, parameters: { batchMs: 3000 }, spec });
      const standby = `pod/${name}-s1-a2`;
      await kubectl('wait', standby, '--for=create', '--timeout=2m');
      const uidOfStandby = () => kubectl('get', standby, '--output=jsonpath={.metadata.uid}');
      const uid = await uidOfStandby();

      await kubectl('create', 'namespace', name);
      await kubectl('create', 'rolebinding', 'admin', '--clusterrole=admin', '--user=tenant', '--namespace', name);
      await forgeResize(name, 'unmanaged', { workers: { replicas: 1 }, managedBy: 'example.com/nobody' });
      // The operator manages this job, but rejects it for its storage, and so leaves its status as it is.
      await forgeResize(name, 'rejected', { workers: { replicas: 2 }, memory: { sharding: 'Full' } });
      await sleep(30_000);
      const phases = await kubectl('get', 'tj', '--namespace', name, '--output=jsonpath={.items[*].status.phase}');
      assert.deepEqual([phases, await uidOfStandby()], ['Restarting Restarting', uid]);

      await trial.pool.add(1);
      await trial.finish();
      assert.deepEqual(sizesOf(job), [1, 2]);
      await kubectl('delete', 'namespace', name, '--wait=false');
    },
  },
  'standby-held-back': {
    title: "a job shrinks while another job's standby pod is pending",
    async run(trial) {
      const job = await trial.train(3, { ...pair, parameters: { batchMs: 2500 } });
      const spec = { limits: { startupSeconds: 60 } };
      const rival = await trial.submitRival({ ...pair, parameters: { batchMs: 2000 }, spec });
      const standby = `pod/${rival.name}-s1-a2`;
      await kubectl('wait', standby, '--for=create', '--timeout=4m');
      const kept = job.nodeOf(0);
      await trial.recoverFrom(() => kubectl('drain', job.nodeOf(1), '--delete-emptydir-data'));
      await kubectl('wait', standby, '--for=create', '--timeout=1m');
      assert.deepEqual([job.nodeOf(0), sizesOf(job), sizesOf(rival)], [kept, [1], [1]]);
      await Promise.all([trial.finish(), trial.finish(rival)]);
    },
  },
} satisfies Record<string, Scenario>;
