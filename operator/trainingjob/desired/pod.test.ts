import assert from 'node:assert/strict';
import { trainingJobSpec } from '@hayate/crds/trainingjob.ts';
import { configVariable, parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import { specOf } from '../testing/simulated-cluster.ts';
import { desiredPod } from './pod.ts';

const jobWith = (workers: object) => ({
  name: 'vgg',
  namespace: 'n',
  uid: 'u',
  generation: 1,
  spec: trainingJobSpec.parse(specOf({ workers: { replicas: 2, ...workers } })),
});

describe('desiredPod', () => {
  it('names the pod by rank and attempt, and gives it a stable host name', () => {
    const pod = desiredPod(jobWith({}), 1, 3, 'w:1');
    assert.equal(pod.metadata.name, 'vgg-w1-a3');
    assert.deepEqual([pod.spec.hostname, pod.spec.subdomain, pod.spec.restartPolicy], ['vgg-w1', 'vgg', 'Never']);
    assert.equal(pod.metadata.ownerReferences?.[0]?.controller, true);
    assert.deepEqual(pod.metadata.labels, {
      'app.kubernetes.io/name': 'hayate',
      'app.kubernetes.io/instance': 'vgg',
      'app.kubernetes.io/component': 'worker',
      'app.kubernetes.io/managed-by': 'hayate',
      'hayate.dev/job': 'vgg',
      'hayate.dev/attempt': '3',
      'hayate.dev/worker-index': '1',
    });
  });

  it("keeps the template's fields", () => {
    const template = {
      metadata: { labels: { team: 'a' }, annotations: { note: 'x' } },
      spec: {
        nodeSelector: { gpu: 'yes' },
        containers: [
          { name: 'train', image: 'mine:2', command: ['node'], env: [{ name: 'A', value: '1' }] },
          { name: 'sidecar', image: 's:1' },
        ],
      },
    };
    const pod = desiredPod(jobWith({ template }), 0, 1, 'w:1');
    assert.equal(pod.metadata.labels?.['team'], 'a');
    assert.equal(pod.metadata.labels?.['hayate.dev/job'], 'vgg');
    assert.equal(pod.metadata.annotations?.['note'], 'x');
    assert.equal(pod.spec.hostname, 'vgg-w0');
    assert.deepEqual(pod.spec['nodeSelector'], { gpu: 'yes' });
    const [worker, sidecar] = pod.spec.containers;
    assert.deepEqual([worker?.name, worker?.image, worker?.['command']], ['train', 'mine:2', ['node']]);
    assert.deepEqual(
      worker?.env?.map((e) => e.name),
      ['A', configVariable, 'HAYATE_NODE'],
    );
    assert.deepEqual([sidecar?.name, sidecar?.image, sidecar?.env], ['sidecar', 's:1', undefined]);
  });

  it('adds a liveness probe, and a startup probe that covers the startup timeout', () => {
    const probed = (containers: object[] = []) => {
      const template = { spec: { containers } };
      const job = jobWith(containers.length === 0 ? {} : { template });
      return desiredPod({ ...job, spec: { ...job.spec, limits: { startupSeconds: 61 } } }, 0, 1, 'w:1').spec
        .containers[0];
    };
    const worker = probed();
    assert.deepEqual(worker?.startupProbe, {
      httpGet: { path: '/healthz', port: 9464, scheme: 'HTTP' },
      periodSeconds: 2,
      timeoutSeconds: 2,
      failureThreshold: 31,
    });
    assert.partialDeepStrictEqual(worker?.livenessProbe, { periodSeconds: 2, failureThreshold: 15 });
    const livenessProbe = { httpGet: { port: 9464 }, periodSeconds: 60 };
    assert.deepEqual(probed([{ name: 'worker', livenessProbe }])?.livenessProbe, livenessProbe);
  });

  it('derives all ports from communication.port on the host network, and declares them', () => {
    const job = jobWith({ processesPerWorker: 2, template: { spec: { hostNetwork: true } } });
    const [worker] = desiredPod(job, 0, 1, 'w:1').spec.containers;
    assert.deepEqual(
      worker?.ports?.map((p) => p.containerPort),
      [29_600, 29_603, 29_601, 29_602],
    );
    assert.equal(worker?.readinessProbe?.httpGet?.port, 29_603);
    assert.deepEqual(worker?.env?.at(-1), { name: 'HAYATE_METRICS_PORT', value: '29603' });
  });

  it("tells a GPU worker its pod's address, by which it selects NCCL's interface", () => {
    const claimed = {
      template: { spec: { containers: [{ name: 'worker', resources: { claims: [{ name: 'gpus' }] } }] } },
    };
    for (const workers of [{ resourceName: 'nvidia.com/gpu' }, claimed]) {
      const [worker] = desiredPod(jobWith(workers), 0, 1, 'w:1').spec.containers;
      const valueFrom = { fieldRef: { fieldPath: 'status.podIP' } };
      assert.deepEqual(worker?.env?.at(-1), { name: 'HAYATE_NCCL_IP', valueFrom });
    }
  });

  it('uses the default image if the template has none', () => {
    const [worker] = desiredPod(jobWith({}), 0, 1, 'w:1').spec.containers;
    assert.deepEqual([worker?.name, worker?.image, worker?.resources], ['worker', 'w:1', undefined]);
    assert.deepEqual(
      worker?.ports?.map((p) => p.containerPort),
      [29_600, 9464],
    );
  });

  it('requests one unit of resourceName', () => {
    const [worker] = desiredPod(jobWith({ resourceName: 'nvidia.com/gpu' }), 0, 1, 'w:1').spec.containers;
    assert.deepEqual(worker?.resources?.limits, { 'nvidia.com/gpu': '1' });
  });

  it('requests one GPU per process and passes the ranks to the worker', () => {
    const template = { spec: { containers: [{ name: 'w', resources: { limits: { 'nvidia.com/gpu': 3, cpu: 96 } } }] } };
    for (const workers of [{ resourceName: 'nvidia.com/gpu' }, { template }]) {
      const job = jobWith({ processesPerWorker: 3, ...workers });
      const [worker] = desiredPod(job, 1, 1, 'w:1').spec.containers;
      assert.equal(String(worker?.resources?.limits?.['nvidia.com/gpu']), '3');
      const parsed = parseWorkerConfig(worker?.env?.find(({ name }) => name === configVariable)?.value);
      assert.ok(parsed.ok, parsed.ok ? '' : parsed.problems.join());
      const { rank, worldSize, processesPerWorker, peers, device } = parsed.config;
      assert.deepEqual([rank, worldSize, processesPerWorker, device], [3, 6, 3, 'gpu']);
      assert.deepEqual(peers, ['vgg-w0.vgg.n.svc:29600', 'vgg-w1.vgg.n.svc:29600']);
    }
  });

  it('passes device and precision to the worker', () => {
    const configOf = (workers: object, precision?: string) => {
      const job = jobWith(workers);
      const spec = trainingJobSpec.parse({ ...job.spec, training: { ...job.spec.training, precision } });
      const [worker] = desiredPod({ ...job, spec }, 0, 1, 'w:1').spec.containers;
      const parsed = parseWorkerConfig(worker?.env?.find(({ name }) => name === configVariable)?.value);
      assert.ok(parsed.ok, parsed.ok ? '' : parsed.problems.join());
      return [parsed.config.device, parsed.config.training.precision];
    };
    assert.deepEqual(configOf({}), ['cpu', 'Float32']);
    assert.deepEqual(configOf({ resourceName: 'nvidia.com/gpu' }), ['gpu', 'Float32']);
    assert.deepEqual(configOf({ resourceName: 'nvidia.com/gpu' }, 'TF32'), ['gpu', 'TF32']);
    const template = { spec: { containers: [{ name: 'w', resources: { limits: { 'nvidia.com/gpu': 1 } } }] } };
    assert.deepEqual(configOf({ template }, 'TF32'), ['gpu', 'TF32']);
  });
});
