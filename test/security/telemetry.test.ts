import assert from 'node:assert/strict';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { coalesce } from '../../worker/rank/telemetry/flood-protection.ts';
import { serveTelemetry, type TelemetryServer } from '../../worker/rank/telemetry/http.ts';
import { flood } from './flood.ts';

const host = '127.0.0.1';
const large = 'x'.repeat(4 << 20);

describe('the telemetry port', () => {
  let server: TelemetryServer;
  let page = '';
  beforeEach(async () => {
    page = '';
    const metrics = async () => ({ contentType: 'text/plain', text: page });
    server = await serveTelemetry({ host, port: 0, metrics, ready: () => true, status: () => undefined });
  });
  afterEach(() => server.close());

  it('answers probes during a flood', async () => {
    using _ = await flood(server.port);
    assert.equal((await fetch(`http://${host}:${server.port}/healthz`)).status, 200);
  });

  it('serves one complete response per connection', async () => {
    page = large;
    const response = await text(connect(server.port, host).end('GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n'.repeat(9)));
    assert.equal(response.match(/HTTP\/1.1 /g)?.length, 1);
    assert.ok(response.endsWith(large));
  });

  it('computes a page once for concurrent requests, and never serves a cached one', async () => {
    let calls = 0;
    const get = coalesce(() => ++calls);
    assert.deepEqual([...(await Promise.all([get(), get()])), await get()], [1, 1, 2]);
  });
});
