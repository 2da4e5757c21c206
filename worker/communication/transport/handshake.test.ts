import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type Duplex, duplexPair } from 'node:stream';
import { setImmediate } from 'node:timers/promises';
import { credentials, foreignCredentials } from '../../../test/security/credentials.ts';
import { acceptHandshake, dialHandshake, handshakeKey } from './handshake.ts';

const key = handshakeKey(credentials);
const hello = { fence: 7n, rank: 0, worldSize: 3, channel: 1 };
const failed = /authentication failed/;
const next = async (stream: Duplex) => ((await once(stream, 'data')) as [Buffer])[0];

function start<T>(side: (stream: Duplex) => Promise<T>): { wire: Duplex; done: Promise<T> } {
  const [wire, own] = duplexPair();
  return { wire, done: side(own) };
}
const startDialer = () => start((stream) => dialHandshake(stream, key, hello, 1));
const startListener = () => start((stream) => acceptHandshake(stream, key, 1));

/** Records a valid handshake, delivering each message in two fragments. */
async function eavesdrop() {
  const [dialer, listener] = [startDialer(), startListener()];
  const forward = async (from: Duplex, to: Duplex) => {
    const message = await next(from);
    to.write(message.subarray(0, 5));
    await setImmediate();
    to.write(message.subarray(5));
    return message;
  };
  const request = await forward(dialer.wire, listener.wire);
  const [response, proof] = await Promise.all([
    forward(listener.wire, dialer.wire),
    forward(dialer.wire, listener.wire),
  ]);
  await dialer.done;
  return { request, response, proof, accepted: await listener.done };
}

async function impersonateDialer(request: Buffer, answer: (response: Buffer) => Buffer) {
  const { wire, done } = startListener();
  wire.write(request);
  wire.write(answer(await next(wire)));
  return await done;
}

describe('the all-reduce handshake', () => {
  it('authenticates both ends, even if messages are fragmented', async () => {
    assert.deepEqual((await eavesdrop()).accepted, hello);
  });

  it('rejects a replayed dialer', async () => {
    const { request, proof } = await eavesdrop();
    await assert.rejects(
      impersonateDialer(request, () => proof),
      failed,
    );
  });

  it('rejects a replayed listener', async () => {
    const { response } = await eavesdrop();
    const { wire, done } = startDialer();
    wire.write(response);
    await assert.rejects(done, failed);
  });

  it("rejects a reflection of the listener's proof", async () => {
    const { request } = await eavesdrop();
    await assert.rejects(
      impersonateDialer(request, (response) => response.subarray(32)),
      failed,
    );
  });

  it('rejects a modified hello', async () => {
    const [dialer, listener] = [startDialer(), startListener()];
    listener.wire.pipe(dialer.wire);
    listener.wire.write(Buffer.from(await next(dialer.wire)).fill(2, 12, 13));
    await assert.rejects(dialer.done, failed);
    listener.wire.end();
    await assert.rejects(listener.done, /closed the connection/);
  });

  for (const [what, listenerKey, rank, localAddress] of [
    ['key', handshakeKey(foreignCredentials), 1, '10.0.0.1'],
    ['rank', key, 2, '10.0.0.1'],
    ['address, as behind a relay', key, 1, '10.0.0.2'],
  ] as const)
    it(`rejects a listener with another ${what}`, async () => {
      const [dialer, listener] = duplexPair();
      const accepting = acceptHandshake(Object.assign(listener, { localAddress }), listenerKey, rank);
      await assert.rejects(dialHandshake(Object.assign(dialer, { remoteAddress: '10.0.0.1' }), key, hello, 1), failed);
      dialer.end();
      await assert.rejects(accepting, /closed the connection/);
    });

  it('accepts an IPv4 dialer on a dual-stack listener', async () => {
    const [dialer, listener] = duplexPair();
    await Promise.all([
      acceptHandshake(Object.assign(listener, { localAddress: '::ffff:10.0.0.1' }), key, 1),
      dialHandshake(Object.assign(dialer, { remoteAddress: '10.0.0.1' }), key, hello, 1),
    ]);
  });
});
