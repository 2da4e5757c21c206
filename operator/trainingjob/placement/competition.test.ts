import assert from 'node:assert/strict';
import type { Node, Pod } from '../../kube/core.ts';
import { Store } from '../../kube/store.ts';
import { SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';
import { holdsNodesOf, holdsQuotaOf, selectsNode } from './competition.ts';

const gpu = 'nvidia.com/gpu';

function waitingJob(message: string, spec: object = {}, replicas = 2) {
  const workers = { replicas, resourceName: gpu, template: { spec } };
  return {
    metadata: { name: 'other' },
    spec: specOf({ workers }),
    status: { conditions: [{ type: 'Running', message }] },
  };
}

const podWith = (limits: Record<string, string>): Pod => ({
  metadata: { name: 'held' },
  spec: { nodeName: 'a', containers: [{ name: 'worker', resources: { limits } }] },
});
const [gpuPod, cpuPod] = [podWith({ [gpu]: '1' }), podWith({ cpu: '1' })];

describe('a pod on a node with 4 GPUs', () => {
  const noGpu = `0/1 nodes are available: 1 Insufficient ${gpu}.`;
  const helps = (job: ReturnType<typeof waitingJob>, spec: Node['spec'] = {}, held = gpuPod) => {
    const nodes = new Store<Node>();
    const status = { allocatable: { [gpu]: '4', pods: '110' } };
    nodes.put({ metadata: { name: 'a', labels: { pool: 'spot', memory: '80' } }, spec, status });
    return holdsNodesOf(job, [held], { ...new SimulatedCluster().observe()!, nodes });
  };

  it('blocks only a job whose affinity matches the node', () => {
    for (const [key, operator, values, expected] of [
      ['pool', 'In', ['spot'], true],
      ['pool', 'NotIn', ['spot'], false],
      ['zone', 'In', ['a'], false],
      ['zone', 'NotIn', ['a'], true],
      ['zone', 'Exists', [], false],
      ['pool', 'DoesNotExist', [], false],
      ['memory', 'Gt', ['40'], true],
      ['memory', 'Lt', ['40'], false],
    ] as const) {
      const required = { nodeSelectorTerms: [{ matchExpressions: [{ key, operator, values }] }] };
      const affinity = { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: required } };
      assert.equal(helps(waitingJob(noGpu, { affinity })), expected, `${key} ${operator}`);
    }
  });

  it("blocks only a job that tolerates the node's taints", () => {
    const tainted = { taints: [{ key: 'team', value: 'a', effect: 'NoSchedule' }] };
    const tolerating = (toleration: object) => helps(waitingJob(noGpu, { tolerations: [toleration] }), tainted);
    const tolerations = [{ key: 'team', value: 'a' }, { operator: 'Exists' }, { key: 'team', value: 'b' }];
    assert.deepEqual(tolerations.map(tolerating), [true, true, false]);
    assert.equal(helps(waitingJob(noGpu), { unschedulable: true }), false);
  });

  it('blocks no job that is larger than the cluster, or that lacks something else', () => {
    assert.deepEqual([helps(waitingJob(noGpu, {}, 4)), helps(waitingJob(noGpu, {}, 6))], [true, false]);
    assert.equal(helps(waitingJob(noGpu), {}, cpuPod), false);
    assert.equal(helps(waitingJob('1 Too many pods.'), {}, cpuPod), true);
  });
});

describe('a pod under a ResourceQuota', () => {
  it('blocks only a job that fits the quota and lacks a resource of the pod', () => {
    const exceeding = (name: string, limit: number) =>
      waitingJob(`exceeded quota: q, requested: ${name}=1, used: ${name}=1, limited: ${name}=${limit}; wait`);
    assert.equal(holdsQuotaOf(exceeding(`requests.${gpu}`, 2), [gpuPod]), true);
    assert.equal(holdsQuotaOf(exceeding(`requests.${gpu}`, 1), [gpuPod]), false);
    assert.equal(holdsQuotaOf(exceeding(`requests.${gpu}`, 2), [cpuPod]), false);
    assert.equal(holdsQuotaOf(exceeding('pods', 2), [cpuPod]), true);
  });
});

describe('a job whose defaults cannot be read', () => {
  it('competes for nothing, and does not fail the reconcile of another job', () => {
    const defaults = {
      get template(): never {
        throw new TypeError('unreadable');
      },
    };
    const job = waitingJob('exceeded quota');
    assert.equal(holdsQuotaOf(job, [gpuPod]), true);
    assert.equal(holdsQuotaOf({ ...job, status: { ...job.status, defaults } }, [gpuPod]), false);
  });
});

describe('a node selector, which may have thousands of keys,', () => {
  it('is read once for all nodes', () => {
    let reads = 0;
    const nodeSelector = {
      get pool() {
        reads += 1;
        return 'spot';
      },
    };
    const nodes = ['spot', 'reserved', 'spot'].map((pool) => ({ metadata: { name: pool, labels: { pool } } }));
    const matches = nodes.map((node) => selectsNode({ nodeSelector }, node));
    assert.deepEqual([matches, reads], [[true, false, true], 1]);
  });
});
