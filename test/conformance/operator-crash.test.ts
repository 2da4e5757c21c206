import assert from 'node:assert/strict';
import { podAttemptOf } from '@hayate/crds/recovery.ts';
import { kubeconfig } from '@hayate/local/api/server.ts';
import { networkPolicyResource } from '@hayate/operator/kube/core.ts';
import { attemptOf, indexOf } from '@hayate/operator/trainingjob/worker-pod.ts';
import { CrashProxy } from './crash-proxy.ts';
import { manifest, Rig } from './rig.ts';

/**
 * Runs a job through start, a pod replacement, the fallback to a new group, and success, with a simulated kubelet. The
 * operator crashes at write `crashAt` and is replaced. Returns the user-visible final state.
 */
async function runScenario(crashAt: number, when: 'before' | 'after'): Promise<{ writes: number; seen: object }> {
  const rig = await Rig.start();
  const proxy = new CrashProxy(rig.api.url, crashAt, when);
  const attempts = new Set<number>();
  const created = new Map<string | undefined, string>();
  const mounted = new Set<string | undefined>();
  try {
    await rig.startOperator(kubeconfig(await proxy.listen()));
    await rig.apply(manifest('vgg'));
    let hasSecondFault = false;
    let replaced = false;
    const advance = async () => {
      if (proxy.broken && !replaced) {
        replaced = true;
        await rig.stopOperator();
        await rig.startOperator();
      }
      const status = rig.status('vgg');
      attempts.add(status?.attempt ?? 0);
      await rig.finishTerminating();
      const alive = rig.pods().filter((pod) => pod.metadata.deletionTimestamp === undefined);
      for (const { secret } of alive.flatMap(({ spec }) => spec.volumes ?? []))
        if (secret) mounted.add(secret.secretName);
      const group = alive.filter((pod) => attemptOf(pod) === podAttemptOf(status ?? {}, indexOf(pod)));
      assert.equal(new Set(alive.map(indexOf)).size, alive.length, 'two live pods of one rank');
      for (const { metadata } of alive) created.set(metadata.uid, metadata.name);
      for (const pod of group)
        if (pod.status?.phase !== 'Running' && pod.spec.nodeName === undefined) await rig.run(pod.metadata.name);
      if (status?.phase === 'Running' && status.attempt === 1 && group.length === 2) {
        if (group.every((pod) => pod.status?.phase === 'Running')) await rig.end('vgg-w1-a1', 137);
      }
      if (status?.phase === 'Running' && status.attempt === 2 && !hasSecondFault) {
        hasSecondFault = true;
        // A survivor cannot apply this change.
        await rig.edit('vgg', { communication: { algorithm: 'TwoShot' } });
        await rig.until('the edit', () => (proxy.broken && !replaced) || rig.status('vgg')?.observedGeneration === 2);
        await rig.end('vgg-w1-a2', 12);
      }
      if (status?.phase === 'Running' && status.attempt === 3) {
        for (const pod of group) if (pod.status?.phase === 'Running') await rig.end(pod.metadata.name, 0);
      }
      return status?.phase === 'Succeeded' || status?.phase === 'Failed';
    };
    await rig.until(`the end after a crash ${when} write ${crashAt}`, advance, 60_000);
    const status = rig.status('vgg')!;
    assert.deepEqual([...mounted], [(await rig.mountedSecret()).metadata.name]);
    // A crash between creating the Secret and recording it leaves an unused one, which the job also owns.
    assert.ok((await rig.list('secrets')).length <= (replaced ? 2 : 1));
    await rig.client.get(networkPolicyResource, 'default', 'vgg-workers');
    const seen = {
      phase: status.phase,
      attempts: [...attempts].sort((a, b) => a - b),
      restarts: status.restarts,
      failures: status.failures?.map(({ attempt, class: kind, rank, exitCode }) => ({ attempt, kind, rank, exitCode })),
      conditions: status.conditions?.map(({ type, status: holds, reason }) => `${type}=${holds} ${reason}`),
      pods: rig.podNames(),
      created: [...created.values()].sort(),
    };
    return { writes: proxy.writes, seen };
  } finally {
    await rig.close();
    proxy.close();
  }
}

describe('an operator crash @e2e', function () {
  this.timeout(600_000);

  // A crash before a write leaves the same objects as a crash after the previous one.
  it('does not change the outcome, at any write whose response is lost', () => crashAtEveryWrite('after'));
  it('does not change the outcome, at any write that does not arrive @long', () => crashAtEveryWrite('before'));

  async function crashAtEveryWrite(when: 'before' | 'after'): Promise<void> {
    const undisturbed = await runScenario(Number.POSITIVE_INFINITY, 'before');
    assert.deepEqual(undisturbed.seen, {
      phase: 'Succeeded',
      attempts: [0, 1, 2, 3],
      restarts: { counted: 2 },
      failures: [
        { attempt: 2, kind: 'outOfMemory', rank: 1, exitCode: 12 },
        { attempt: 1, kind: 'killed', rank: 1, exitCode: 137 },
      ],
      conditions: [
        'Accepted=True Valid',
        'Running=False Succeeded',
        'CheckpointsPersistent=True OnVolume',
        'Restarting=False Succeeded',
        'Succeeded=True AllWorkersSucceeded',
      ],
      pods: ['vgg-w0-a3', 'vgg-w1-a3'],
      created: ['vgg-w0-a1', 'vgg-w0-a3', 'vgg-w1-a1', 'vgg-w1-a2', 'vgg-w1-a3'],
    });
    const writes = Array.from({ length: undisturbed.writes }, (_, i) => i + 1);
    assert.ok(writes.length >= 10, `only ${writes.length} writes`);
    // The scenarios mostly wait, so run several concurrently.
    const runScenarios = async () => {
      for (let write = writes.shift(); write !== undefined; write = writes.shift()) {
        const { seen } = await runScenario(write, when);
        assert.deepEqual(seen, undisturbed.seen, `crash ${when} write ${write}`);
      }
    };
    await Promise.all([runScenarios(), runScenarios(), runScenarios(), runScenarios()]);
  }
});
