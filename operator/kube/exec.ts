import { Writable } from 'node:stream';
import { Exec, KubeConfig } from '@kubernetes/client-node';

export class ExecError extends Error {
  override readonly name = 'ExecError';
  readonly code = 'ExecFailed';
  readonly retryable = false;
}

/**
 * Runs a command in a container, like `kubectl exec`, and returns its stdout.
 * @param kubeconfig kubeconfig contents
 * @param timeoutMs longest wait for the connection, and for the next output
 * @throws ExecError with the command's stderr, or the reason why it could not run
 */
export async function execInPod(
  kubeconfig: string,
  pod: { namespace: string; name: string; container: string },
  command: readonly string[],
  timeoutMs = 120_000,
): Promise<Buffer> {
  const config = new KubeConfig();
  config.loadFromString(kubeconfig);
  // The Kubernetes client has no timeouts. Add one to its HTTPS options, which the client passes to its WebSocket.
  const applyOptions = config.applyToHTTPSOptions.bind(config);
  config.applyToHTTPSOptions = (options) => applyOptions(Object.assign(options, { handshakeTimeout: timeoutMs }));
  const out: Buffer[] = [];
  const err: Buffer[] = [];
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const failed = (why: string) => reject(new ExecError(`${command[0]} in pod ${pod.name} failed: ${why}`));
  const socket = await new Exec(config)
    .exec(
      pod.namespace,
      pod.name,
      pod.container,
      [...command],
      sink((chunk) => out.push(chunk)),
      sink((chunk) => err.push(chunk)),
      null,
      false,
      (status) => {
        if (status.status === 'Success') resolve();
        else failed(Buffer.concat(err).toString('utf8').trim() || (status.message ?? 'unknown reason'));
      },
    )
    .catch((error: unknown) => {
      throw new ExecError(`cannot exec in pod ${pod.name}: ${reasonOf(error)}`, { cause: error });
    });
  socket.on('close', () => failed('the connection to the pod was lost'));
  const idle = setTimeout(() => {
    failed(`it timed out after ${timeoutMs / 1000} s without output; check the pod, its volume and the network`);
    socket.terminate();
  }, timeoutMs);
  socket.on('message', () => idle.refresh());
  try {
    await promise;
  } finally {
    clearTimeout(idle);
    socket.close();
  }
  return Buffer.concat(out);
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
