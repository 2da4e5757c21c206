import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { mock } from 'node:test';
import { ConnectionRateLimit } from './rate-limit.ts';

describe('ConnectionRateLimit', () => {
  it('limits each address per second, except loopback', () => {
    let nowMs = 0;
    const limit = new ConnectionRateLimit(() => nowMs);
    const admitted = (address: string) => Array.from({ length: 200 }).filter(() => !limit.check(address)).length;
    assert.deepEqual(['10.0.0.1', '10.0.0.1', 'fd00::1', '127.0.0.6'].map(admitted), [128, 0, 128, 200]);
    nowMs = 1000;
    assert.equal(admitted('10.0.0.1'), 128);
  });

  it("is called by Node's server with the remote address", async () => {
    const blockList = new ConnectionRateLimit();
    const check = mock.method(blockList, 'check');
    await using server = createServer({ blockList }, (socket) => socket.end()).listen(0, '127.0.0.1');
    await once(server, 'listening');
    await once(connect((server.address() as AddressInfo).port, '127.0.0.1').resume(), 'close');
    assert.equal(check.mock.calls[0]?.arguments[0], '127.0.0.1');
  });
});
