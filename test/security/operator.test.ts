import assert from 'node:assert/strict';
import { X509Certificate } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { type NetworkPolicy, networkPolicyResource, type Secret, secretResource } from '@hayate/operator/kube/core.ts';
import { manifest, Rig } from '../conformance/rig.ts';

describe("a job's Secret and NetworkPolicy", () => {
  let rig: Rig;
  let secret: Secret;
  const secrets = () => rig.list<Secret>('secrets');
  const policies = async () =>
    (await rig.client.list<NetworkPolicy>(networkPolicyResource, { namespace: 'default' })).items;
  const deleteSecret = () =>
    rig.client.delete(secretResource, 'default', secret.metadata.name, { uid: secret.metadata.uid! });
  const plantSecret = () =>
    rig.client.create(secretResource, { metadata: { name: secret.metadata.name, namespace: 'default' } });
  const restart = async (exitCode: number) => {
    await rig.end('vgg-w1-a1', exitCode);
    await rig.until('the next attempt', async () => {
      await rig.finishTerminating();
      return /^vgg-w0-a\d,vgg-w1-a[23]$/.test(rig.podNames().join());
    });
    return await rig.mountedSecret();
  };
  beforeEach(async () => {
    rig = await Rig.start();
    await rig.startOperator();
    await rig.apply(manifest('vgg'));
    await rig.runAll('vgg', 'vgg-w0-a1', 'vgg-w1-a1');
    secret = await rig.mountedSecret();
  });
  afterEach(() => rig.close());

  it('keeps one immutable Secret across restarts, and its key in no other object', async () => {
    assert.deepEqual(await restart(137), secret);
    assert.deepEqual(await secrets(), [secret]);
    assert.equal(secret.immutable, true);
    const visible = JSON.stringify([rig.pods(), rig.status('vgg'), await rig.list('events')]);
    const key = secret.data['tls.key']!;
    for (const text of [key, atob(key).split('\n')[2]!]) assert.ok(!visible.includes(text));
  });

  it('has a certificate that is valid at any clock setting', () => {
    const { validFromDate, validToDate } = new X509Certificate(atob(secret.data['tls.crt']!));
    assert.deepEqual([validFromDate.getTime(), validToDate.getUTCFullYear()], [0, 9999]);
  });

  it('replaces a deleted Secret at the next attempt', async () => {
    await deleteSecret();
    assert.notEqual((await restart(137)).data['tls.key'], secret.data['tls.key']);
    assert.equal((await secrets()).length, 1);
  });

  it('replaces a planted Secret that a worker rejected', async () => {
    await deleteSecret();
    await plantSecret();
    assert.notEqual((await restart(exitCodes.credentials)).metadata.name, secret.metadata.name);
  });

  it('deletes both with the job, and ignores the Secret of an earlier job of the same name', async () => {
    await rig.deleteJob('vgg');
    await rig.until('garbage collection', async () => {
      await rig.finishTerminating();
      return [...rig.pods(), ...(await secrets()), ...(await policies())].length === 0;
    });
    await plantSecret();
    await rig.apply(manifest('vgg'));
    await rig.untilPods('vgg-w0-a1', 'vgg-w1-a1');
    assert.notEqual((await rig.mountedSecret()).data['tls.key'], secret.data['tls.key']);
  });

  it("admits only the job's pods and metrics requests, and repairs the policy", async () => {
    const podSelector = { matchLabels: { 'hayate.dev/job': 'vgg' } };
    const ingress = [{ from: [{ podSelector }] }, { ports: [{ port: 9464, protocol: 'TCP' }] }];
    const expected = { podSelector, policyTypes: ['Ingress'], ingress };
    const [policy] = await policies();
    assert.deepEqual(policy?.spec, expected);
    for (const { metadata } of rig.pods()) assert.partialDeepStrictEqual(metadata.labels, podSelector.matchLabels);
    const repaired = () =>
      rig.until('the repair', async () => isDeepStrictEqual((await policies())[0]?.spec, expected));
    const spec = { ingress: [{}], podSelector: { matchLabels: { other: 'label' } } };
    await rig.client.mergePatch(networkPolicyResource, 'default', 'vgg-workers', { spec });
    await repaired();
    await rig.client.delete(networkPolicyResource, 'default', 'vgg-workers', { uid: policy.metadata.uid! });
    await repaired();
  });
});
