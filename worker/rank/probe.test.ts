import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type Server, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { probe } from './probe.ts';

describe('a probe of a URL', () => {
  let server: Server;
  let url: string;
  let respond: (response: ServerResponse) => void;
  before(async () => {
    server = createServer((_, response) => respond(response)).listen(0, '127.0.0.1');
    await once(server, 'listening');
    url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/file`;
  });
  after(() => server.close().closeAllConnections());

  function classAfter(...statuses: number[]): Promise<string | undefined> {
    respond = (response) => response.writeHead(statuses.shift()!).end();
    return probe(url, 60_000).then((termination) => termination?.class);
  }

  it('passes if every request is answered, also by a refusal', async () =>
    assert.equal(await classAfter(206, 401, 404), undefined));

  it('fails if the service never works', async () => assert.equal(await classAfter(503, 429, 500), 'dataUnavailable'));

  it('proves nothing if the service works only sometimes', async () =>
    assert.equal(await classAfter(503, 200, 503), 'unknown'));

  it('fails if the server is silent, and quotes the error', async () => {
    respond = () => {};
    const termination = await probe(url, 20);
    assert.equal(termination?.class, 'dataUnavailable');
    assert.match(termination.message, /^3 of 3 requests to http:.*\/file got no answer: .*no response within/);
  });
});
