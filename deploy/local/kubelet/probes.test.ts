import assert from 'node:assert/strict';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { watchLiveness } from './probes.ts';

describe('watchLiveness', () => {
  const closing: (() => void)[] = [];
  afterEach(() => {
    for (const close of closing.splice(0)) close();
  });

  /** Returns the reason for which the probes fail. `starts` is the startupProbe's failureThreshold. */
  async function reasonFor(answer: RequestListener, starts: number): Promise<string> {
    const server = createServer(answer).listen(0, '127.0.0.1');
    await new Promise((resolve) => server.once('listening', resolve));
    const over = new AbortController();
    closing.push(() => {
      over.abort();
      server.closeAllConnections();
      server.close();
    });
    const { port } = server.address() as AddressInfo;
    const probe = { httpGet: { path: '/healthz', port }, periodSeconds: 0.01, timeoutSeconds: 0.5 };
    const container = {
      name: 'worker',
      startupProbe: { ...probe, failureThreshold: starts },
      livenessProbe: { ...probe, failureThreshold: 2 },
    };
    return new Promise((resolve) => void watchLiveness(container, {}, over.signal, resolve));
  }

  /** Responds only to requests numbered from `first` up to, but excluding, `last`. */
  const between = (first: number, last: number): RequestListener => {
    let asked = 0;
    return (_, response) => {
      asked += 1;
      if (asked < last) response.writeHead(asked < first ? 503 : 200).end();
    };
  };

  it('tolerates a slow start, but not failures afterwards', async () => {
    assert.equal(await reasonFor(between(20, 25), 1000), 'it did not answer its livenessProbe 2 times in a row');
  });

  it('fails when the startup probe never succeeds', async () => {
    assert.equal(await reasonFor(between(20, 25), 5), 'it did not answer its startupProbe 5 times in a row');
  });
});
