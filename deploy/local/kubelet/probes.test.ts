import assert from 'node:assert/strict';
import { createServer, type RequestListener } from 'node:http';
import type { AddressInfo } from 'node:net';
import { watchLiveness } from './probes.ts';

describe('watchLiveness', () => {
  const closing: (() => void)[] = [];
  afterEach(() => {
    for (const close of closing.splice(0)) close();
  });

  /** Why a container that answers like this counts as hung; `starts` says how often its startupProbe may fail. */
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

  /** Answers from the `first`th request on, and no longer from the `last`th on. */
  const between = (first: number, last: number): RequestListener => {
    let asked = 0;
    return (_, response) => {
      asked += 1;
      if (asked < last) response.writeHead(asked < first ? 503 : 200).end();
    };
  };

  it('lets a container be slow before its first answer, and not silent after it', async () => {
    assert.equal(await reasonFor(between(20, 25), 1000), 'it did not answer its livenessProbe 2 times in a row');
  });

  it('ends the wait for the first answer too', async () => {
    assert.equal(await reasonFor(between(20, 25), 5), 'it did not answer its startupProbe 5 times in a row');
  });
});
