import assert from 'node:assert/strict';
import { resource } from '@hayate/crds/trainingjob.ts';
import { kubeconfig } from '@hayate/local/api/server.ts';
import { networkPolicyResource, podResource, serviceResource } from '@hayate/operator/kube/core.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { startOperator } from '@hayate/operator/main.ts';
import { permissions } from '@hayate/operator/permissions.ts';
import { CrashProxy } from './crash-proxy.ts';
import { fastClock, manifest, Rig } from './rig.ts';

/** The RBAC permission of a request, as `verb group/resource/subresource`. Undefined if it needs none. */
function permissionFor(method: string, url: URL): string | undefined {
  const path = url.pathname.replace(/^.*?(?=\/apis?\/)/, '');
  const [, group = '', rest = ''] = /^\/(?:api|apis\/([^/]+))\/[^/]+\/(.+)$/.exec(path) ?? [];
  if (rest === '' || group === 'authorization.k8s.io') return undefined;
  const parts = rest.replace(/^namespaces\/[^/]+\/(?=.)/, '').split('/');
  const [plural, name, subresource] = parts;
  const read = url.searchParams.has('watch') ? 'watch' : name === undefined ? 'list' : 'get';
  const verb = { GET: read, POST: 'create', PATCH: 'patch', PUT: 'update', DELETE: 'delete' }[method];
  return `${verb} ${group}/${[plural, ...(subresource === undefined ? [] : [subresource])].join('/')}`;
}

const uidOf = ({ metadata }: KubeObject) => metadata.uid!;

describe("the operator's RBAC permissions", () => {
  it('match its requests exactly', async () => {
    const rig = await Rig.start();
    const used = new Set<string>();
    const proxy = new CrashProxy(rig.api.url, Number.POSITIVE_INFINITY, 'before', (method, url) => {
      const permission = permissionFor(method, url);
      if (permission !== undefined) used.add(permission);
    });
    const operator = await startOperator({
      kubeconfig: kubeconfig(await proxy.listen()),
      workerImage: 'worker:1',
      lease: { namespace: 'default', name: 'hayate-operator', identity: 'a' },
      clock: fastClock,
      log: { debug() {}, info() {}, warn() {} },
    });
    try {
      // A name conflict makes the operator get the existing object and emit a repeated event.
      const metadata = { name: 'vgg', namespace: 'default' };
      const service = await rig.client.create(serviceResource, { metadata, spec: { ports: [{ port: 1 }] } });
      await rig.apply(manifest('vgg', { cleanup: { pods: 'All', ttlSecondsAfterFinished: 0 } }));
      await rig.until('a repeated event', () => used.has('patch /events'));
      const pod = { metadata: { ...metadata, name: 'vgg-w1-a1' }, spec: { containers: [{ name: 'c', image: 'i' }] } };
      const taken = await rig.client.create(podResource, pod);
      const policy = await rig.client.create(networkPolicyResource, { metadata: { ...metadata, name: 'vgg-workers' } });
      await rig.client.delete(serviceResource, 'default', 'vgg', { uid: uidOf(service) });
      await rig.until('a GET of the policy', () => used.has('get networking.k8s.io/networkpolicies'));
      assert.deepEqual(
        rig.podNames().filter((name) => name !== 'vgg-w1-a1'),
        [],
        'no pod starts without its policy',
      );
      await rig.client.delete(networkPolicyResource, 'default', 'vgg-workers', { uid: uidOf(policy) });
      await rig.until('a GET of the pod', () => used.has('get /pods'));
      await rig.stop(taken);
      await rig.until(
        'pods owned by the job',
        () => rig.pods().filter(({ metadata: m }) => m.ownerReferences).length === 2,
      );
      await rig.runAll('vgg', 'vgg-w0-a1', 'vgg-w1-a1');
      // The operator never sends this request, but some API servers require the permission to set blockOwnerDeletion.
      const [owner] = rig.pods()[0]?.metadata.ownerReferences ?? [];
      if (owner?.blockOwnerDeletion === true) used.add(`update ${resource.group}/${resource.plural}/finalizers`);
      // Break the service and the policy, then fail a worker.
      await rig.client.mergePatch(serviceResource, 'default', 'vgg', { spec: { publishNotReadyAddresses: false } });
      await rig.until('a repaired service', () => used.has('patch /services'));
      await rig.client.mergePatch(networkPolicyResource, 'default', 'vgg-workers', { spec: { ingress: [{}] } });
      await rig.until('a repaired policy', () => used.has('patch networking.k8s.io/networkpolicies'));
      await rig.end('vgg-w1-a1', 137);
      await rig.until('the next attempt', async () => {
        await rig.finishTerminating();
        return rig.podNames().join() === 'vgg-w0-a1,vgg-w1-a2';
      });
      await rig.run('vgg-w1-a2');
      await rig.untilPhase('vgg', 'Running');
      for (const name of rig.podNames()) await rig.end(name, 0);
      await rig.until('the job gone', () => rig.status('vgg') === undefined);
    } finally {
      await operator.close();
      await rig.close();
      proxy.close();
    }
    const listed = permissions.flatMap(({ verbs, group, resource: name }) =>
      verbs.map((verb) => `${verb} ${group}/${name}`),
    );
    assert.deepEqual([...used].sort(), listed.sort());
    assert.deepEqual(
      listed.filter((permission) => permission.endsWith('/secrets')),
      ['create /secrets'],
    );
  });
});
