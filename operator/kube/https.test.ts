import 'reflect-metadata';
import assert from 'node:assert/strict';
import { KeyObject, type webcrypto } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { createServer, type Server } from 'node:https';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import * as x509 from '@peculiar/x509';
import { KubeClient } from './client.ts';
import { execInPod } from './exec.ts';
import { serviceAccountAccess } from './kubeconfig.ts';
import { ManualClock } from './testing/manual-clock.ts';

const algorithm = { name: 'ECDSA', namedCurve: 'P-256', hash: 'SHA-256' };

/** Issues a CA's certificate, or one for the server at 127.0.0.1. Without an issuer, it is self-signed. */
async function issue(name: string, issuer?: { name: string; keys: webcrypto.CryptoKeyPair }) {
  const keys = await crypto.subtle.generateKey(algorithm, true, ['sign', 'verify']);
  const address = new x509.SubjectAlternativeNameExtension([{ type: 'ip', value: '127.0.0.1' }]);
  const certificate = await x509.X509CertificateGenerator.create({
    subject: `CN=${name}`,
    issuer: `CN=${issuer?.name ?? name}`,
    publicKey: keys.publicKey,
    signingKey: (issuer?.keys ?? keys).privateKey,
    signingAlgorithm: algorithm,
    notBefore: new Date(Date.now() - 60_000),
    extensions: [name === 'server' ? address : new x509.BasicConstraintsExtension(true, undefined, true)],
  });
  return { name, keys, pem: certificate.toString('pem') };
}

describe('An API server whose CA is an intermediate certificate', () => {
  const things = { group: '', version: 'v1', plural: 'things' };
  const thing = { metadata: { name: 'a', namespace: 'n' } };
  let directory: string;
  let server: Server;
  let validToken: string;
  let seen: string[];
  let clock: ManualClock;
  let client: KubeClient;
  const file = (name: string) => path.join(directory, name);
  const port = () => String((server.address() as AddressInfo).port);

  beforeEach(async () => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-https-'));
    const intermediate = await issue('intermediate', await issue('root'));
    const { keys, pem } = await issue('server', intermediate);
    writeFileSync(file('ca.crt'), intermediate.pem);
    validToken = 'first';
    seen = [];
    clock = new ManualClock();
    const statusOf = ({ headers, method }: IncomingMessage) => {
      seen.push(`${headers.upgrade ? 'EXEC' : method} ${headers.authorization}`);
      return headers.authorization === `Bearer ${validToken}` ? 200 : 401;
    };
    const key = KeyObject.from(keys.privateKey).export({ type: 'pkcs8', format: 'pem' });
    server = createServer({ key, cert: pem }, (request, response) => response.writeHead(statusOf(request)).end('{}'));
    // A login that passes gets 404, which ends the exec.
    server.on('upgrade', (request, socket) =>
      socket.end(`HTTP/1.1 ${statusOf(request) === 200 ? 404 : 401} No\r\n\r\n`),
    );
    await once(server.listen(0, '127.0.0.1'), 'listening');
  });
  afterEach(async () => {
    await client.close();
    server.close();
    rmSync(directory, { recursive: true });
  });

  function connectInPod(): void {
    writeFileSync(file('token'), validToken);
    const pod = { KUBERNETES_SERVICE_HOST: '127.0.0.1', KUBERNETES_SERVICE_PORT: port() };
    client = new KubeClient({ kubeconfig: serviceAccountAccess(pod, directory).kubeconfig, clock, random: () => 0 });
  }

  /** The plugin prints the content of the file `status`. */
  function connectWithPlugin(status: object, mayWrite?: () => boolean): void {
    writeFileSync(file('status'), JSON.stringify({ status }));
    const kubeconfig = JSON.stringify({
      clusters: [
        { name: 'c', cluster: { server: `https://127.0.0.1:${port()}`, 'certificate-authority': file('ca.crt') } },
      ],
      users: [{ name: 'u', user: { exec: { command: 'cat', args: [file('status')] } } }],
      contexts: [{ name: 'x', context: { cluster: 'c', user: 'u' } }],
      'current-context': 'x',
    });
    client = new KubeClient({ kubeconfig, clock, random: () => 0, mayWrite });
  }
  const exec = () =>
    assert.rejects(execInPod(client.login, { namespace: 'n', name: 'a', container: 'c' }, ['true']), /response: 404$/);

  it("accepts a pod's service account, and gets its rotated token at once", async () => {
    connectInPod();
    await client.get(things, 'n', 'a');
    validToken = 'second';
    writeFileSync(file('token'), validToken);
    await client.get(things, 'n', 'a');
    assert.deepEqual(seen, ['GET Bearer first', 'GET Bearer second']);
  });

  it('is refused with the certificate of another CA', async () => {
    writeFileSync(file('ca.crt'), (await issue('intermediate', await issue('root'))).pem);
    connectInPod();
    await assert.rejects(client.get(things, 'n', 'a'), /certificate/);
    assert.deepEqual(seen, []);
  });

  it("gets a plugin's one token with requests and exec, although the plugin would fail by now", async () => {
    connectWithPlugin({ token: 'first', expirationTimestamp: '2099-01-01T00:00:00Z' });
    await client.get(things, 'n', 'a');
    rmSync(file('status'));
    clock.advance(3_600_000);
    await exec();
    assert.deepEqual(seen, ['GET Bearer first', 'EXEC Bearer first']);
  });

  it('gets a new token after it has rejected an exec', async () => {
    connectWithPlugin({ token: 'first' });
    await exec();
    validToken = 'second';
    writeFileSync(file('status'), JSON.stringify({ status: { token: validToken } }));
    clock.advance(3_600_000);
    await exec();
    assert.deepEqual(seen, ['EXEC Bearer first', 'EXEC Bearer first', 'EXEC Bearer second']);
  });

  it('gets no write if the lease has expired during the login', async () => {
    let isLeader = true;
    connectWithPlugin({ token: 'first' }, () => isLeader);
    const writing = client.create(things, thing);
    isLeader = false;
    await assert.rejects(writing, { reason: 'NotLeading' });
    assert.deepEqual(seen, []);
  });
});
