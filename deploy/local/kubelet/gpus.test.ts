import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { grantGpus } from './gpus.ts';
import type { Pod } from './pod.ts';

const asking = (uid: string, limits: Record<string, string | number> = {}): Pod => ({
  metadata: { name: uid, namespace: 'default', uid },
  spec: { containers: [{ name: 'worker', resources: { limits: limits as Record<string, string> } }] },
});
const held = (...entries: [string, string[]][]) => new Map(entries);

describe('grantGpus', () => {
  it('allocates the first free GPU, and keeps an existing allocation', () => {
    const one = asking('b', { 'nvidia.com/gpu': '1' });
    assert.deepEqual(grantGpus(one, ['x', 'y'], held(['a', ['x']])), { ok: true, gpus: ['y'] });
    assert.deepEqual(grantGpus(one, ['x', 'y'], held(['b', ['y']])), { ok: true, gpus: ['y'] });
  });

  it('allocates a GPU as often as it is listed', () => {
    const both = asking('b', { 'nvidia.com/gpu': 2 });
    assert.deepEqual(grantGpus(both, ['x', 'x', 'x'], held(['a', ['x']])), { ok: true, gpus: ['x', 'x'] });
    assert.equal(grantGpus(both, ['x', 'x'], held(['a', ['x']])).ok, false);
  });

  it('allocates nothing to a pod that requests no GPU', () => {
    const plain = asking('a', { cpu: '2', memory: '1Gi', 'nvidia.com/gpu': 0, 'scheduling.kubernetes.io/foo': 1 });
    assert.deepEqual(grantGpus(plain, ['x'], held()), { ok: true, gpus: [] });
    assert.deepEqual(grantGpus({ ...plain, spec: { containers: [] } }, ['x'], held()), { ok: true, gpus: [] });
  });

  it('reports insufficient GPUs like the scheduler', () => {
    const grant = grantGpus(asking('c', { 'nvidia.com/gpu': 2 }), ['x', 'y'], held(['a', ['x']]));
    assert.deepEqual(grant, {
      ok: false,
      message:
        '0/1 nodes are available: 1 Insufficient nvidia.com/gpu. The pod asks for 2 nvidia.com/gpu; this machine has 2, of which 1 is free.',
    });
  });

  it('reports other extended resources as unavailable', () => {
    const grant = grantGpus(asking('c', { 'amd.com/gpu': 1, 'nvidia.com/gpu': 1 }), ['x'], held());
    assert.match(grant.ok ? '' : grant.message, /^0\/1 nodes are available: 1 Insufficient amd\.com\/gpu\. The pod/);
  });

  it('never gives one GPU to two pods, and keeps none back', () => {
    const order = fc.array(fc.record({ pod: fc.nat(5), count: fc.integer({ min: 1, max: 3 }), ends: fc.boolean() }));
    fc.assert(
      fc.property(fc.nat(4), order, (size, turns) => {
        const gpus = Array.from({ length: size }, (_, i) => `GPU-${i}`);
        const having = new Map<string, readonly string[]>();
        for (const { pod, count, ends } of turns) {
          const uid = String(pod);
          if (ends) {
            having.delete(uid);
            continue;
          }
          const free = size - [...having.values()].flat().length;
          const grant = grantGpus(asking(uid, { 'nvidia.com/gpu': count }), gpus, having);
          assert.equal(grant.ok, having.has(uid) || count <= free);
          if (grant.ok) having.set(uid, grant.gpus);
          const given = [...having.values()].flat();
          assert.equal(new Set(given).size, given.length);
        }
      }),
    );
  });
});
