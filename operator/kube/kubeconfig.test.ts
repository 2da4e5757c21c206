import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { clusterAccess, KubeconfigError, serviceAccountAccess } from './kubeconfig.ts';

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

  it('uses the proxy of the environment as kubectl does', () => {
    const proxyOf = (server: string, env: object) => {
      const { kubeconfig } = clusterAccess({ KUBECONFIG: write('a', server), ...env }, undefined);
      return JSON.parse(kubeconfig).clusters[0].cluster['proxy-url'];
    };
    const env = { HTTPS_PROXY: 'upper:1', https_proxy: 'lower:1', HTTP_PROXY: 'socks5://plain:1' };
    assert.equal(proxyOf('https://api.lab.test', env), 'http://upper:1');
    assert.equal(proxyOf('http://api.lab.test', env), 'socks5://plain:1');
    assert.equal(proxyOf('https://api.lab.test', { HTTPS_PROXY: 'socks5h://ssh:1' }), 'socks5://ssh:1');
    for (const loopback of ['localhost', '127.0.0.1', '127.1.2.3', '[::1]'])
      assert.equal(proxyOf(`https://${loopback}:6443`, env), undefined, loopback);
    for (const NO_PROXY of ['*', 'other, lab.test', '.lab.test', 'api.lab.test:443'])
      assert.equal(proxyOf('https://api.lab.test', { ...env, NO_PROXY }), undefined, NO_PROXY);
    for (const NO_PROXY of ['.api.lab.test', 'ab.test', 'api.lab.test:80'])
      assert.equal(proxyOf('https://api.lab.test', { ...env, NO_PROXY }), 'http://upper:1', NO_PROXY);
    assert.equal(proxyOf('https://10.1.2.3', { ...env, no_proxy: '10.0.0.0/8' }), undefined);

    const file = write('a', 'https://api.lab.test');
    writeFileSync(file, readFileSync(file, 'utf8').replace('"server"', '"proxy-url":"http://stated:1","server"'));
    assert.match(clusterAccess({ KUBECONFIG: file, ...env, NO_PROXY: '*' }, undefined).kubeconfig, /stated:1/);
    const pod = { ...env, KUBERNETES_SERVICE_HOST: '10.0.0.1', KUBERNETES_SERVICE_PORT: '443' };
    assert.doesNotMatch(serviceAccountAccess(pod, directory).kubeconfig, /proxy/);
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
