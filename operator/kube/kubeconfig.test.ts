import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { KubeClient } from './client.ts';
import { systemClock } from './clock.ts';
import { clusterAccess, KubeconfigError } from './kubeconfig.ts';
import { TestApi } from './testing/test-api.ts';

describe('clusterAccess', () => {
  let folder: string;
  beforeEach(() => {
    folder = mkdtempSync(path.join(tmpdir(), 'hayate-kubeconfig-'));
  });
  afterEach(() => rmSync(folder, { recursive: true }));

  /** A file with one cluster, user and context, all of this name. */
  const write = (name: string, server: string, user: object = {}, current = name): string => {
    const context = { cluster: name, user: name, namespace: `of-${name}` };
    const file = path.join(folder, name);
    const clusters = [{ name, cluster: { server } }];
    const contexts = [{ name, context }];
    writeFileSync(
      file,
      JSON.stringify({ clusters, contexts, users: [{ name, user }], 'current-context': current || undefined }),
    );
    return file;
  };
  const refused = (env: object, context: string | undefined, message: RegExp) =>
    assert.throws(
      () => clusterAccess({ ...env }, context),
      (e) => e instanceof KubeconfigError && message.test(e.message),
    );

  it('takes the current context of the first of several files, or the one that is asked for', () => {
    const files = [write('a', 'http://a'), path.join(folder, 'absent'), write('b', 'http://b')];
    const env = { KUBECONFIG: files.join(path.delimiter) };
    const { context, server, namespace } = clusterAccess(env, undefined);
    assert.deepEqual([context, server, namespace], ['a', 'http://a', 'of-a']);
    assert.equal(clusterAccess(env, 'b').server, 'http://b');
  });

  it('gives the client what a plugin says, as kubectl would', async () => {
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

  it('says what is missing', () => {
    refused({ KUBECONFIG: '/no/such' }, undefined, /no kubeconfig at \/no\/such; set KUBECONFIG/);
    const env = { KUBECONFIG: write('a', 'http://a', {}, '') };
    refused(env, undefined, /no context is chosen .* --context; it has a$/);
    refused(env, 'b', /no context b in .*; it has a$/);
    writeFileSync(path.join(folder, 'a'), '{');
    refused(env, undefined, /is no kubeconfig: /);
  });
});
