import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { systemClock } from './clock.ts';
import { execInPod } from './exec.ts';
import { Login } from './login.ts';

/** The server's half of the opening handshake (RFC 6455, section 4.2.2). */
function handshake({ headers }: IncomingMessage): string {
  const key = `${headers['sec-websocket-key']}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`;
  return [
    'HTTP/1.1 101 Switching Protocols',
    'Connection: Upgrade',
    'Upgrade: websocket',
    'Sec-WebSocket-Protocol: v4.channel.k8s.io',
    `Sec-WebSocket-Accept: ${createHash('sha1').update(key).digest('base64')}\r\n\r\n`,
  ].join('\r\n');
}

describe('execInPod', () => {
  for (const [when, respond] of Object.entries({ before: () => '', after: handshake })) {
    it(`times out and closes the connection if the API server stalls ${when} the handshake`, async () => {
      await using server = createServer().on('upgrade', (request, socket) => {
        socket.on('end', () => socket.destroy()).resume();
        socket.write(respond(request));
      });
      await once(server.listen(0, '127.0.0.1'), 'listening');
      const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
      const kubeconfig = JSON.stringify({
        clusters: [{ name: 'test', cluster: { server: url, 'insecure-skip-tls-verify': true } }],
        contexts: [{ name: 'test', context: { cluster: 'test' } }],
        'current-context': 'test',
      });
      const pod = { namespace: 'default', name: 'reader', container: 'worker' };
      await assert.rejects(execInPod(new Login(kubeconfig, systemClock), pod, ['find'], { timeoutMs: 100 }), {
        code: 'ExecFailed',
        message: /timed out/,
      });
    });
  }
});
