import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Login } from './login.ts';
import { ManualClock } from './testing/manual-clock.ts';

describe('Login', () => {
  let directory: string;
  let clock: ManualClock;
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-login-'));
    clock = new ManualClock();
  });
  afterEach(() => rmSync(directory, { recursive: true, maxRetries: 3 }));

  function loginOf(user: object, cluster: object = {}): Login {
    const clusters = [{ name: 'c', cluster: { server: 'https://api.test', ...cluster } }];
    const contexts = [{ name: 'x', context: { cluster: 'c', user: 'u' } }];
    const users = [{ name: 'u', user }];
    return new Login(JSON.stringify({ clusters, contexts, users, 'current-context': 'x' }), clock);
  }
  const file = (name: string) => path.join(directory, name);
  /** The plugin counts its runs, and then runs the script of {@link setScript}. */
  const pluginLogin = () =>
    loginOf({ exec: { command: 'sh', args: ['-c', 'cd "$0"; printf x >> runs; . ./script', directory] } });
  const setScript = (script: string) => writeFileSync(file('script'), script);
  const printing = (status: object) => `echo '${JSON.stringify({ status })}'`;
  const runs = () => readFileSync(file('runs'), 'utf8').length;
  const tokenOf = async (login: Login) => (await login.credentials()).headers['Authorization'];

  it('reads a token file again after it has rotated, without its line break, and prefers it to a token', async () => {
    const login = loginOf({ token: 'stale', tokenFile: file('token') });
    for (const token of ['first', 'second']) {
      writeFileSync(file('token'), `${token}\n`);
      assert.equal(await tokenOf(login), `Bearer ${token}`);
    }
  });

  it('uses a token if its file is missing or empty, and then runs no plugin', async () => {
    const login = loginOf({ token: 'inline', tokenFile: file('token'), exec: { command: 'false' } });
    assert.equal(await tokenOf(login), 'Bearer inline');
    const withOnlyFile = loginOf({ tokenFile: file('token') });
    await assert.rejects(withOnlyFile.credentials(), { reason: 'LoginFailed', message: /cannot be read: ENOENT/ });
    writeFileSync(file('token'), '\n');
    assert.equal(await tokenOf(login), 'Bearer inline');
    await assert.rejects(withOnlyFile.credentials(), /token is empty$/);
  });

  it('sends no credentials to an http:// server, and runs no plugin for it', async () => {
    writeFileSync(file('token'), 't');
    const plugin = { exec: { command: 'false' } };
    for (const user of [{ token: 't' }, { tokenFile: file('token') }, { username: 'u', password: 'p' }, plugin]) {
      const { headers } = await loginOf({ ...user, as: 'alice' }, { server: 'http://api.test' }).credentials();
      assert.deepEqual(headers, { 'Impersonate-User': 'alice' });
    }
    assert.deepEqual((await loginOf({ token: 't' }, { server: 'HTTP://api.test' }).credentials()).headers, {});
  });

  it('gives a plugin KUBERNETES_EXEC_INFO and its variables, and the cluster only if it asks', async () => {
    const apiVersion = 'client.authentication.k8s.io/v1';
    const script = `printf %s "$KUBERNETES_EXEC_INFO" > "$INFO"; ${printing({ token: 't' })}`;
    const exec = { apiVersion, command: 'sh', args: ['-c', script], env: [{ name: 'INFO', value: file('info') }] };
    const stated = { 'tls-server-name': 'api', 'certificate-authority-data': btoa('the CA') };
    const extensions = [{ name: 'client.authentication.k8s.io/exec', extension: { audience: 'lab' } }];
    const infoOf = async (provideClusterInfo: boolean) => {
      await loginOf({ exec: { ...exec, provideClusterInfo } }, { ...stated, extensions }).credentials();
      return JSON.parse(readFileSync(file('info'), 'utf8'));
    };
    assert.deepEqual(await infoOf(false), { apiVersion, kind: 'ExecCredential', spec: { interactive: false } });
    const cluster = { server: 'https://api.test', ...stated, config: { audience: 'lab' } };
    assert.deepEqual((await infoOf(true)).spec, { interactive: false, cluster });
  });

  it('runs a plugin once for concurrent and later requests, until its token expires', async () => {
    const login = pluginLogin();
    const expiresMs = Date.parse('2100-01-01T00:00:00Z');
    setScript(printing({ token: 'first', expirationTimestamp: new Date(expiresMs).toISOString() }));
    await Promise.all([1, 2, 3].map(() => login.credentials()));
    setScript(printing({ token: 'second' }));
    clock.advance(3_600_000);
    assert.equal(await tokenOf(login), 'Bearer first');
    clock.advance(expiresMs - clock.nowMs());
    assert.equal(await tokenOf(login), 'Bearer second');
    assert.equal(runs(), 2);
  });

  it('runs a plugin only every 30 s if its tokens have already expired, and are rejected', async () => {
    const login = pluginLogin();
    setScript(printing({ token: 'expired', expirationTimestamp: new Date(clock.nowMs() - 1000).toISOString() }));
    for (const waitMs of [0, 1000, 28_000, 1000]) {
      clock.advance(waitMs);
      await login.credentials();
      login.invalidate();
    }
    assert.equal(runs(), 2);
  });

  it('neither waits for a helper that a plugin has left running, nor closes its stderr', async () => {
    const helper = '(while [ -f script ] && echo log >&2; do [ -f go ] && touch alive; sleep 0.02; done) > /dev/null &';
    setScript(`${helper} ${printing({ token: 't' })}`);
    assert.equal(await tokenOf(pluginLogin()), 'Bearer t');
    await sleep(100);
    writeFileSync(file('go'), '');
    while (!existsSync(file('alive'))) await sleep(10);
    rmSync(file('go'));
    setScript(`${helper} echo expired >&2; exit 1`);
    await assert.rejects(pluginLogin().credentials(), /sh failed: .*expired/s);
  });

  it('gets a new certificate after a rejection, at most every 30 s', async () => {
    const login = pluginLogin();
    const certificates = [];
    for (const [index, waitMs] of [0, 29_000, 1000, 1000].entries()) {
      setScript(printing({ clientCertificateData: `certificate ${index}`, clientKeyData: 'key' }));
      clock.advance(waitMs);
      login.invalidate();
      certificates.push((await login.credentials()).tls.cert);
    }
    assert.deepEqual(certificates, ['certificate 0', 'certificate 0', 'certificate 2', 'certificate 2']);
  });

  it('waits 30 s after each failure of a plugin, and reports the first failure and the recovery', async () => {
    const login = pluginLogin();
    const changes: unknown[] = [];
    login.onChange = (failure) => changes.push(failure?.message);
    setScript('echo "the session has expired" >&2; exit 1');
    for (const waitMs of [0, 29_000, 1000, 29_000]) {
      clock.advance(waitMs);
      login.invalidate();
      await assert.rejects(login.credentials(), { reason: 'LoginFailed' });
    }
    assert.equal(runs(), 2);
    setScript(printing({ token: 't' }));
    clock.advance(1000);
    assert.equal(await tokenOf(login), 'Bearer t');
    assert.deepEqual(changes, ['the credential plugin sh failed: the session has expired', undefined]);
  });

  it('kills a plugin that hangs, with its children, and keeps its error output', async () => {
    setScript('echo "open the browser" >&2; (while true; do touch alive; sleep 0.02; done) & wait');
    const reading = pluginLogin().credentials();
    while (!existsSync(file('alive'))) await sleep(10);
    await sleep(10);
    clock.advance(30_000);
    await assert.rejects(reading, { message: 'the credential plugin sh did not finish within 30 s: open the browser' });
    await sleep(100);
    rmSync(file('alive'));
    await sleep(100);
    assert.ok(!existsSync(file('alive')));
  });

  it('says why a login has failed, and does not quote a token', async () => {
    const assertFails = (login: Login, message: RegExp) =>
      assert.rejects(login.credentials(), { reason: 'LoginFailed', message });
    const absent = { exec: { command: 'no-such-plugin', installHint: 'Install it.\n' } };
    await assertFails(loginOf(absent), /^the credential plugin no-such-plugin is not installed: Install it\.$/);
    const expectations = {
      'read password || exit 3': /sh failed: it exited with 3$/,
      'read password < /dev/tty': /sh failed: .*\/dev\/tty/,
      'echo planted': /^the credential plugin sh printed no ExecCredential with a token or certificate$/,
      [printing({})]: /printed no ExecCredential/,
    };
    for (const [script, message] of Object.entries(expectations)) {
      setScript(script);
      await assertFails(pluginLogin(), message);
    }
    const provider = (name: string) => loginOf({ 'auth-provider': { name, config: {} } });
    await assertFails(provider('gcp'), /^the auth-provider gcp gave no valid token: Token is expired/);
    await assertFails(
      provider('oidc'),
      /^the auth-provider oidc gave no valid token: the token is missing or has expired$/,
    );
  });
});
