import type { IncomingMessage, Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { Duplex } from 'node:stream';
import { admittedPath } from '../access.ts';
import { notImplemented, StatusError } from '../errors.ts';

class EmbeddedApiError extends Error {
  readonly code: string;
  readonly retryable = false;

  constructor(code: string, message: string, cause: unknown) {
    super(message, { cause });
    this.name = 'EmbeddedApiError';
    this.code = code;
  }
}

/** Listens on loopback and returns the port, which is any free port if `port` is 0. Throws {@link EmbeddedApiError}. */
export async function listen(server: Server, port: number): Promise<number> {
  await new Promise<void>((resolve, reject) => {
    server.once('error', (error: NodeJS.ErrnoException) => {
      const code = error.code ?? 'UNKNOWN';
      const message =
        code === 'EADDRINUSE'
          ? `port ${port} of 127.0.0.1 is in use: stop what listens there, or choose another port`
          : `the API server cannot listen on 127.0.0.1:${port}: ${error.message}`;
      reject(new EmbeddedApiError(code, message, error));
    });
    server.listen(port, '127.0.0.1', resolve);
  });
  return (server.address() as AddressInfo).port;
}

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
