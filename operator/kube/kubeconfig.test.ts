import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { KubeClient } from './client.ts';
import { systemClock } from './clock.ts';
import { clusterAccess, KubeconfigError } from './kubeconfig.ts';
import { TestApi } from './testing/test-api.ts';

describe('clusterAccess', () => {
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-kubeconfig-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));

  /** Writes a kubeconfig with one cluster, user and context, all called `name`. */
  const write = (name: string, server: string, user: object = {}, current = name): string => {
    const context = { cluster: name, user: name, namespace: `of-${name}` };
    const file = path.join(directory, name);
    const clusters = [{ name, cluster: { server } }];
    const contexts = [{ name, context }];
    writeFileSync(
      file,
      JSON.stringify({ clusters, contexts, users: [{ name, user }], 'current-context': current || undefined }),
    );
    return file;
  };
  const assertRejected = (env: object, context: string | undefined, message: RegExp) =>
    assert.throws(
      () => clusterAccess({ ...env }, context),
      (e) => e instanceof KubeconfigError && message.test(e.message),
    );

  it('uses the requested context, or the current context of the first file', () => {
    const files = [write('a', 'http://a'), path.join(directory, 'absent'), write('b', 'http://b')];
    const env = { KUBECONFIG: files.join(path.delimiter) };
    const { context, server, namespace } = clusterAccess(env, undefined);
    assert.deepEqual([context, server, namespace], ['a', 'http://a', 'of-a']);
    assert.equal(clusterAccess(env, 'b').server, 'http://b');
  });

  it('authenticates with an exec plugin, like kubectl', async () => {
    const api = new TestApi();
    const [server = ''] = /http:[^"'\s]+/.exec(await api.listen()) ?? [];
    const seen: unknown[] = [];
    api.fault = (_, response) => {
      seen.push(response.req.headers.authorization);
      return false;
    };
    const status = { apiVersion: 'client.authentication.k8s.io/v1', kind: 'ExecCredential', status: { token: 't1' } };
    const exec = { apiVersion: status.apiVersion, command: 'echo', args: [JSON.stringify(status)] };
    const { kubeconfig } = clusterAccess({ KUBECONFIG: write('a', server, { exec }) }, undefined);
    const client = new KubeClient({ kubeconfig, clock: systemClock, random: () => 0 });
    try {
      await client.list({ group: '', version: 'v1', plural: 'things' }, { namespace: 'n' });
      assert.deepEqual(seen, ['Bearer t1']);
    } finally {
      await client.close();
      await api.close();
    }
  });

  it('ignores empty files, and incomplete entries that the context does not use', () => {
    const incomplete = { clusters: [{ name: 'b' }, { cluster: {} }, null], contexts: [{ name: 'b' }], users: null };
    const files = ['', '# nothing\n', JSON.stringify(incomplete)].map((text, index) => {
      writeFileSync(path.join(directory, `other-${index}`), text);
      return path.join(directory, `other-${index}`);
    });
    const env = { KUBECONFIG: [...files, write('a', 'http://a')].join(path.delimiter) };
    assert.equal(clusterAccess(env, undefined).server, 'http://a');
    assertRejected(env, 'b', /context b in .* refers to a cluster that is not defined/);
  });

  it("uses a pod's service account only if no context is selected", () => {
    writeFileSync(path.join(directory, 'token'), 't');
    writeFileSync(path.join(directory, 'namespace'), 'of-account\n');
    const pod = { KUBERNETES_SERVICE_HOST: 'fd00::1', KUBERNETES_SERVICE_PORT: '443', KUBECONFIG: '/no/such' };
    const found = (env: object, contextName?: string) => {
      const { context, server, namespace } = clusterAccess({ ...pod, ...env }, contextName, directory);
      return [context, server, namespace];
    };
    assert.deepEqual(found({}), [undefined, 'https://[fd00::1]:443', 'of-account']);
    assert.deepEqual(found({ POD_NAMESPACE: 'given' }), [undefined, 'https://[fd00::1]:443', 'given']);
    assert.equal(found({ KUBECONFIG: write('a', 'http://a', {}, '') })[0], undefined);
    assert.deepEqual(found({ KUBECONFIG: write('b', 'http://b') }), ['b', 'http://b', 'of-b']);
    assert.throws(() => found({}, 'a'), /no kubeconfig/);
    assert.throws(() => found({ KUBERNETES_SERVICE_HOST: '' }), /no kubeconfig/);
  });

  it('refuses an unknown kind of proxy without printing its password', () => {
    const file = write('a', 'http://a');
    const proxied = '"proxy-url":"ftp://robot:planted@proxy","server"';
    writeFileSync(file, readFileSync(file, 'utf8').replace('"server"', proxied));
    assertRejected({ KUBECONFIG: file }, undefined, /^(?!.*planted).* is no http, https or socks5 URL$/);
  });

  it('says what is missing', () => {
    assertRejected({ KUBECONFIG: '/no/such' }, undefined, /no kubeconfig at \/no\/such; set KUBECONFIG/);
    const env = { KUBECONFIG: write('a', 'http://a', {}, '') };
    assertRejected(env, undefined, /no context is selected .* --context; it has a$/);
    assertRejected(env, 'b', /no context b in .*; it has a$/);
    writeFileSync(path.join(directory, 'a'), '{');
    assertRejected(env, undefined, /is not a valid kubeconfig: /);
  });
});
