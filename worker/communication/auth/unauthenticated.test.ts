import assert from 'node:assert/strict';
import { once } from 'node:events';
import type { Socket } from 'node:net';
import { PassThrough } from 'node:stream';
import { UnauthenticatedSockets } from './unauthenticated.ts';

function add(sockets: UnauthenticatedSockets, remoteAddress: string, remotePort: number): Socket {
  const socket = Object.assign(new PassThrough(), { remoteAddress, remotePort }) as unknown as Socket;
  sockets.add(socket);
  return socket;
}

describe('UnauthenticatedSockets', () => {
  it('evicts the oldest connections of the busiest address', () => {
    const sockets = new UnauthenticatedSockets(3);
    const all = ['kubelet', 'flood', 'flood', 'flood', 'flood'].map((address, port) => add(sockets, address, port));
    assert.deepEqual(
      all.map(({ destroyed }) => destroyed),
      [false, true, true, false, false],
    );
    sockets.close();
    assert.ok(all.every(({ destroyed }) => destroyed));
  });

  it('times out idle connections, but not authenticated ones', async () => {
    const sockets = new UnauthenticatedSockets(1, 5);
    const peer = add(sockets, 'a', 1);
    sockets.release(peer);
    await once(add(sockets, 'a', 2), 'close');
    assert.equal(peer.destroyed, false);
  });
});
