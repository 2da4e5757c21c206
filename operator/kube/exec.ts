import type { Socket } from 'node:net';
import { Writable } from 'node:stream';
import { unlessAborted } from '@hayate/crds/unless-aborted.ts';
import { Exec, KubeConfig } from '@kubernetes/client-node';
import type { Login } from './login.ts';
import { connectTo } from './proxy.ts';

export class ExecError extends Error {
  override readonly name = 'ExecError';
  readonly code = 'ExecFailed';
  readonly retryable = false;
}

/**
 * Runs a command in a container, like `kubectl exec`, and returns its stdout.
 * @param options.timeoutMs longest wait for the connection, and for the next output
 * @throws ExecError with the command's stderr, or the reason why it could not run; ApiError if the login fails; or the
 * reason of `options.signal`
 */
export async function execInPod(
  login: Login,
  pod: { namespace: string; name: string; container: string },
  command: readonly string[],
  { timeoutMs = 120_000, signal }: { timeoutMs?: number; signal?: AbortSignal } = {},
): Promise<Buffer> {
  signal?.throwIfAborted();
  const out: Buffer[] = [];
  const err: Buffer[] = [];
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const failed = (why: string) => reject(new ExecError(`${command[0]} in pod ${pod.name} failed: ${why}`));
  const connect = async () => {
    const config = await webSocketConfig(login, timeoutMs, signal);
    const [stdout, stderr] = [out, err].map((chunks) => sink((chunk) => chunks.push(chunk))) as [Writable, Writable];
    return await new Exec(config)
      .exec(pod.namespace, pod.name, pod.container, [...command], stdout, stderr, null, false, (status) => {
        if (status.status === 'Success') resolve();
        else failed(Buffer.concat(err).toString('utf8').trim() || (status.message ?? 'unknown reason'));
      })
      .catch((error: unknown) => {
        throw new ExecError(`cannot exec in pod ${pod.name}: ${reasonOf(error)}`, { cause: error });
      });
  };
  // An export can outlast a credential that states no expiry, and a single rejected read would fail the export.
  const connecting = connect().catch((error: unknown) => {
    if (!(error instanceof ExecError && error.message.endsWith('server response: 401'))) throw error;
    login.invalidate();
    return connect();
  });
  const socket = await unlessAborted(connecting, signal);
  socket.on('close', () => failed('the connection to the pod was lost'));
  const idle = setTimeout(() => {
    failed(`it timed out after ${timeoutMs / 1000} s without output; check the pod, its volume and the network`);
    socket.terminate();
  }, timeoutMs);
  socket.on('message', () => idle.refresh());
  try {
    await unlessAborted(promise, signal);
  } finally {
    clearTimeout(idle);
    socket.close();
  }
  return Buffer.concat(out);
}

/** Returns a KubeConfig with which the library's WebSocket has the same credentials and proxy as any other request. */
async function webSocketConfig(login: Login, timeoutMs: number, signal: AbortSignal | undefined): Promise<KubeConfig> {
  const { tls, headers } = await login.credentials(signal);
  const { server, proxyUrl } = login.cluster;
  const createConnection = (_: unknown, callback: (error: Error | null, socket?: Socket) => void) =>
    void connectTo(server, proxyUrl, tls).then((socket) => callback(null, socket.setTimeout(timeoutMs)), callback);
  const config = new KubeConfig();
  config.loadFromClusterAndUser(login.cluster, { name: 'unused' });
  config.applyToHTTPSOptions = async (options) => {
    // The library passes these options to its WebSocket. The handshake fails if the socket's own timeout expires.
    Object.assign(options, { headers, createConnection, handshakeTimeout: timeoutMs, signal });
  };
  return config;
}

/** Extracts the message of a failed exec. The client library rejects with a WebSocket event instead of an Error. */
function reasonOf(error: unknown): string {
  const { message } = error as { message?: string };
  return message ?? String(error);
}

function sink(onChunk: (chunk: Buffer) => void): Writable {
  return new Writable({
    write(chunk: Buffer, _, done) {
      onChunk(Buffer.from(chunk));
      done();
    },
  });
}
