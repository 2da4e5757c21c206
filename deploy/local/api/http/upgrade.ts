import type { IncomingMessage } from 'node:http';
import type { Duplex } from 'node:stream';
import { admittedPath } from '../access.ts';
import { notImplemented, StatusError } from '../errors.ts';

export function notInteractive(verb: string): StatusError {
  return notImplemented(
    `${verb} is not served here: workers run as processes of this machine; use kubectl logs, or a shell on this machine`,
  );
}

/** Rejects the protocol upgrade that `kubectl exec`, `attach` and `port-forward` request. Suggests an alternative. */
export function rejectUpgrade(request: IncomingMessage, socket: Duplex, secret: string, port: number): void {
  const refusal = upgradeRefusal(request, secret, port);
  const body = JSON.stringify(refusal.toStatus());
  const head = [
    `HTTP/1.1 ${refusal.code} ${refusal.reason}`,
    'Content-Type: application/json',
    `Content-Length: ${Buffer.byteLength(body)}`,
    'Connection: close',
  ];
  socket.on('error', () => socket.destroy());
  socket.end(`${head.join('\r\n')}\r\n\r\n${body}`);
}

function upgradeRefusal(request: IncomingMessage, secret: string, port: number): StatusError {
  try {
    const [path = '/'] = (request.url ?? '/').split('?', 1);
    const admitted = admittedPath(path, request.headers, secret, port);
    return notInteractive(admitted.slice(admitted.lastIndexOf('/') + 1));
  } catch (error) {
    if (error instanceof StatusError) return error;
    throw error;
  }
}
