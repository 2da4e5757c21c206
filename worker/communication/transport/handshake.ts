/**
 * Mutual challenge-response authentication, based on the three-pass mechanism of ISO/IEC 9798-4:
 *
 *     dialer → listener   hello, nonce
 *     listener → dialer   nonce, HMAC("listener", target, transcript)
 *     dialer → listener   HMAC("dialer", target, transcript)
 *
 * The nonces prevent replay attacks, and the role names prevent reflection attacks. `target` is the listener's rank and
 * TCP address, so a pod that has inherited a worker's old IP address cannot relay the handshake.
 *
 * The dialer sends the last message, so it has stopped reading before the listener can send any gradients. The dialer's
 * event loop therefore cannot consume gradients that are meant for a worker thread.
 */
import { createHmac, hkdfSync, randomBytes, timingSafeEqual } from 'node:crypto';
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { handshakeTimeoutMs } from '../auth/unauthenticated.ts';
import { decodeHello, encodeHello, type Hello, helloBytes } from './hello.ts';

const nonceBytes = 32;
const proofBytes = 32;

/** Derives the HMAC key from the job's private key (HKDF, RFC 5869). */
export function handshakeKey({ privateKey }: Credentials): Buffer {
  return Buffer.from(hkdfSync('sha256', privateKey, '', 'hayate all-reduce handshake', 32));
}

/** Authenticates a connection to `listenerRank` and leaves `stream` paused. Rejects if the peer lacks `key`. */
export async function dialHandshake(stream: Duplex, key: Buffer, hello: Hello, listenerRank: number): Promise<void> {
  const { remoteAddress, remotePort } = stream as Partial<Socket>;
  const request = Buffer.concat([encodeHello(hello), randomBytes(nonceBytes)]);
  stream.write(request);
  const response = await readMessage(stream, nonceBytes + proofBytes);
  const transcript = [target(listenerRank, remoteAddress, remotePort), request, response.subarray(0, nonceBytes)];
  verify(response.subarray(nonceBytes), proof(key, 'listener', transcript));
  await new Promise((sent) => stream.write(proof(key, 'dialer', transcript), sent));
}

/** Authenticates an accepted connection and leaves it paused. Rejects if the dialer lacks the key. */
export async function acceptHandshake(stream: Duplex, key: Buffer, listenerRank: number): Promise<Hello> {
  const { localAddress, localPort } = stream as Partial<Socket>;
  const request = await readMessage(stream, helloBytes + nonceBytes);
  const hello = decodeHello(request.subarray(0, helloBytes));
  if (hello === undefined) throw new Error('authentication failed: the peer uses another protocol');
  const nonce = randomBytes(nonceBytes);
  const transcript = [target(listenerRank, localAddress, localPort), request, nonce];
  stream.write(Buffer.concat([nonce, proof(key, 'listener', transcript)]));
  verify(await readMessage(stream, proofBytes), proof(key, 'dialer', transcript));
  return hello;
}

/** Encodes the listener's rank and address. With gRPC the address is empty, since TLS already prevents relaying. */
function target(rank: number, address = '', port = 0): Buffer {
  // Strip the `::ffff:` prefix of IPv4-mapped addresses and any IPv6 zone ID, so that both ends get the same text.
  return Buffer.from(JSON.stringify([rank, address.replace(/^::ffff:|%.*$/g, ''), port]));
}

function proof(key: Buffer, role: 'dialer' | 'listener', transcript: readonly Buffer[]): Buffer {
  return createHmac('sha256', key).update(role).update(Buffer.concat(transcript)).digest();
}

function verify(actual: Buffer, expected: Buffer): void {
  if (timingSafeEqual(actual, expected)) return;
  throw new Error(
    "authentication failed: the peer does not have this job's credentials, or is behind NAT, which requires communication.transport GRPC",
  );
}

/** Reads exactly `bytes` bytes. Rejects if more arrive, because the peer must wait for a reply after each message. */
async function readMessage(stream: Duplex, bytes: number): Promise<Buffer> {
  const { promise, resolve, reject } = Promise.withResolvers<Buffer>();
  let received = Buffer.alloc(0);
  const onData = (chunk: Buffer) => {
    received = Buffer.concat([received, chunk]);
    if (received.length === bytes) resolve(received);
    else if (received.length > bytes) reject(new Error('authentication failed: the peer uses another protocol'));
  };
  const onClosed = () => reject(new Error('the peer closed the connection during authentication'));
  const timer = setTimeout(() => reject(new Error('authentication timed out')), handshakeTimeoutMs).unref();
  stream.on('data', onData).on('end', onClosed).on('close', onClosed).resume();
  try {
    return await promise;
  } finally {
    clearTimeout(timer);
    stream.pause().off('data', onData).off('end', onClosed).off('close', onClosed);
  }
}
