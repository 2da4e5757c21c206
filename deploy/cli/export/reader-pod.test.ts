import assert from 'node:assert/strict';
import { matchesGlob } from 'node:path';
import { validateTrainingJob } from '@hayate/crds/schema/validate.ts';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '@hayate/operator/kube/core.ts';
import { ApiError } from '@hayate/operator/kube/errors.ts';
import { openVolume, reconstructWorker } from './from-cluster.ts';
import { type PodAccess, readerPod } from './reader-pod.ts';

/** A job whose checkpoints are on a hostPath. */
function jobWith(podSpec: object = {}, metadata: object = {}): TrainingJob {
  const volumes = [{ name: 'disk', hostPath: { path: '/scratch' } }];
  const containers = [{ name: 'trainer', volumeMounts: [{ name: 'disk', mountPath: '/volume' }] }];
  const checked = validateTrainingJob({
    apiVersion: 'hayate.dev/v1alpha1',
    kind: 'TrainingJob',
    metadata: { name: 'vgg', namespace: 'vision' },
    spec: {
      workers: { replicas: 1, template: { metadata, spec: { volumes, containers, ...podSpec } } },
      training: { program: { builtin: 'mnist' }, globalBatchSize: 1, steps: 1 },
    },
  });
  assert.ok(checked.ok);
  return { ...checked.job, metadata: { name: 'vgg', namespace: 'vision', uid: 'u' }, status: { workerImage: 'w:1' } };
}

/** Adds what the API server, a service mesh, the scheduler and a kubelet add to a pod. */
function admitted(pod: Pod, nodeName: string | undefined, phase: string): Pod {
  const containers = [{ name: 'proxy', image: 'proxy:1' }, ...pod.spec.containers];
  return { ...pod, spec: { ...pod.spec, containers, ...(nodeName && { nodeName }) }, status: { phase } };
}

/**
 * The node `gpu` has the job's last checkpoint, `stale` has an older one, and `earlier` has its empty directory. The
 * readers are scheduled on `readerNodes`, in that order.
 */
class FakeCluster {
  readonly created: Pod[] = [];
  readonly readers = new Map<string, Pod>();
  readonly containers = new Set<string>();
  readonly notices: string[] = [];
  deletionError: ApiError | undefined;
  readonly #readerNodes: string[];

  constructor(...readerNodes: string[]) {
    this.#readerNodes = readerNodes;
  }

  /** @param workerPhase the phase of rank 0's pod on the node `gpu`, or undefined if that pod is gone */
  open(job: TrainingJob, workerPhase: string | undefined) {
    const workers = workerPhase === undefined ? [] : [admitted(reconstructWorker(job), 'gpu', workerPhase)];
    const client = {
      list: async () => ({ items: workers }),
      create: async (_: unknown, pod: Pod) => {
        this.readers.set(pod.metadata.name, admitted(pod, this.#readerNodes[this.created.length], 'Running'));
        this.created.push(pod);
        return pod;
      },
      get: async (_: unknown, __: string, name: string) => this.readers.get(name),
      delete: async (_: unknown, __: string, name: string) => {
        if (this.deletionError) throw this.deletionError;
        this.readers.delete(name);
      },
    } as unknown as PodAccess['client'];
    const exec = async (pod: { name: string; container: string }, [command, ...args]: readonly string[]) => {
      this.containers.add(pod.container);
      const node = this.readers.get(pod.name)?.spec.nodeName ?? 'gpu';
      if (command === 'hostname') return Buffer.from(node);
      const names =
        { gpu: ['u', 'step-4.safetensors'], stale: ['u', 'step-2.safetensors'], earlier: ['u'] }[node] ?? [];
      return Buffer.from(names.filter((name) => matchesGlob(name, args.at(-1)!)).join('\n'));
    };
    const notice = (line: string) => void this.notices.push(line);
    return openVolume(job, { client, exec, signal: new AbortController().signal, notice });
  }

  get placements(): object[] {
    return this.created.map(({ spec: { nodeSelector, affinity } }) =>
      JSON.parse(JSON.stringify({ nodeSelector, affinity })),
    );
  }
}

const requiring = (term: object) => ({
  nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: [term] } },
});
const inZone = { matchExpressions: [{ key: 'zone', operator: 'In', values: ['a'] }] };

describe('the reader pod of an export', () => {
  it('may run on any node, and is not replaced if it finds the files', async () => {
    const cluster = new FakeCluster('gpu');
    await cluster.open(jobWith({ nodeSelector: { pool: 'gpu' } }), 'Succeeded');
    assert.deepEqual(cluster.placements, [{}]);
  });

  it('is required to run on the node of rank 0 if another node lacks the files', async () => {
    const cluster = new FakeCluster('system', 'gpu');
    const { run, close } = await cluster.open(jobWith(), 'Succeeded');
    assert.equal(String(await run(['hostname'])), 'gpu');
    const byName = { matchFields: [{ key: 'metadata.name', operator: 'In', values: ['gpu'] }] };
    assert.deepEqual(cluster.placements, [{}, { affinity: requiring(byName) }]);
    assert.equal(cluster.readers.size, 1);
    await close();
    assert.equal(cluster.readers.size, 0);
  });

  it('is tried again after an empty directory only if the job has succeeded, and so must have a checkpoint', async () => {
    for (const [phase, readers] of [
      ['Succeeded', 2],
      ['Failed', 1],
    ] as const) {
      const cluster = new FakeCluster('earlier', 'gpu');
      await cluster.open({ ...jobWith(), status: { workerImage: 'w:1', phase } }, phase);
      assert.equal(cluster.created.length, readers, phase);
    }
  });

  it('is tried again if it finds only an earlier step of a job that has succeeded', async () => {
    const status = { workerImage: 'w:1', phase: 'Succeeded', progress: { step: 4 } };
    const job = { ...jobWith(), status } as TrainingJob;
    const { run } = await new FakeCluster('stale', 'gpu').open(job, 'Succeeded');
    assert.equal(String(await run(['hostname'])), 'gpu');
    await assert.rejects(new FakeCluster('stale').open(job, undefined), /final step 4 on node stale; .*--step/);
  });

  it("gets only the job's node selector and required node affinity if the pod of rank 0 is gone", async () => {
    const preferred = { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 1, preference: inZone }] };
    const affinity = { nodeAffinity: { ...requiring(inZone).nodeAffinity, ...preferred }, podAntiAffinity: {} };
    const cluster = new FakeCluster('system', 'other-gpu');
    await assert.rejects(
      cluster.open(jobWith({ nodeSelector: { pool: 'gpu' }, affinity }), undefined),
      /\/volume\/checkpoints\/u has no checkpoint on node system, nor on node other-gpu; to export without a reader pod/,
    );
    assert.deepEqual(cluster.placements, [{}, { nodeSelector: { pool: 'gpu' }, affinity: requiring(inZone) }]);
    assert.equal(cluster.readers.size, 0);
  });

  for (const [reason, podSpec] of Object.entries({ 'may run anywhere': {}, 'ran there': { nodeName: 'system' } }))
    it(`is not tried again after a node without the files, if the job ${reason}`, async () => {
      const cluster = new FakeCluster('system');
      await assert.rejects(cluster.open(jobWith(podSpec), undefined), /has no checkpoint on node system; to export/);
      assert.deepEqual([cluster.created.length, cluster.readers.size], [1, 0]);
    });

  it("copies the job's labels and its annotations for GKE's buckets, and opts out of queues and meshes", () => {
    const labels = { team: 'a', 'kueue.x-k8s.io/queue-name': 'q', 'sidecar.istio.io/inject': 'true' };
    const annotations = { 'gke-gcsfuse/volumes': 'true', 'k8s.v1.cni.cncf.io/networks': 'rdma' };
    const job = jobWith({}, { labels, annotations: { ...annotations, 'linkerd.io/inject': 'enabled' } });
    const { metadata, spec } = readerPod(job, reconstructWorker(job), 'x1');
    assert.deepEqual(metadata.labels, { team: 'a', 'sidecar.istio.io/inject': 'false' });
    assert.deepEqual(metadata.annotations, { 'gke-gcsfuse/volumes': 'true', 'linkerd.io/inject': 'disabled' });
    const resources = { requests: { cpu: '250m', memory: '256Mi' }, limits: { cpu: '1', memory: '256Mi' } };
    assert.deepEqual(spec.containers[0]?.resources, resources);
  });

  it("reads in the worker's or the reader's container, and not in a proxy that comes first", async () => {
    const cluster = new FakeCluster('gpu');
    for (const phase of ['Running', 'Succeeded']) await (await cluster.open(jobWith(), phase)).run(['hostname']);
    assert.deepEqual([...cluster.containers], ['trainer', 'reader']);
    const [{ image, volumeMounts } = {}] = cluster.created[0]!.spec.containers;
    assert.deepEqual([image, volumeMounts], ['w:1', [{ name: 'disk', mountPath: '/volume' }]]);
  });

  it('is named in a warning if it cannot be deleted', async () => {
    const cluster = new FakeCluster('gpu');
    const { close } = await cluster.open(jobWith(), 'Succeeded');
    cluster.deletionError = new ApiError(0, 'Unreachable', 'connect ECONNREFUSED');
    await close();
    assert.match(cluster.notices.at(-1)!, /not deleted \(connect ECONNREFUSED\).* delete pod vgg-export-\w+$/);
  });
});
