import { once } from 'node:events';
import type { AddressInfo, Socket } from 'node:net';
import { connect, createSecureContext, createServer, type SecureContextOptions } from 'node:tls';
import * as grpc from '@grpc/grpc-js';
import { type Credentials, tlsServerName } from '@hayate/crds/credentials.ts';
import { ConnectionRateLimit, listenBacklog } from './rate-limit.ts';
import { UnauthenticatedSockets } from './unauthenticated.ts';

export interface TlsListener {
  port: number;
  /**
   * Stops listening, and resolves once all authenticated connections have closed. The gRPC server's `tryShutdown` is
   * not enough, because it does not wait for the connections that this listener injects into the server.
   */
  close: () => Promise<void>;
  /**
   * Passes each connection from {@link connectWithTls} to `serve`, and closes the connection when `serve` settles.
   * Connections that arrive before `acceptStreams` is called are closed at once.
   * @returns a function that closes all stream connections and stops accepting new connections
   */
  acceptStreams: (serve: (socket: Socket) => Promise<void>) => () => void;
}

/** The ALPN name of a connection that carries a plain byte stream instead of gRPC. */
const streamProtocol = 'hayate-stream';

/**
 * The server's first byte on a stream that it has accepted. In TLS 1.3, the client ends its handshake before the server
 * does. A busy server may still close the connection as unauthenticated, so the client must wait for this byte.
 */
const greeting = Uint8Array.of(1);

/** Both ends of a connection present the job's certificate, and trust no other certificate. */
function contextOptions({ certificate, privateKey }: Credentials): SecureContextOptions {
  return { ca: certificate, cert: certificate, key: privateKey, minVersion: 'TLSv1.3' };
}

/**
 * Serves gRPC over mutual TLS. This function terminates TLS itself in order to limit the number of unfinished
 * handshakes, which grpc-js cannot do. Rejects if the port cannot be used.
 */
export async function listenWithTls(
  server: grpc.Server,
  { host, port }: { host: string; port: number },
  credentials: Credentials,
): Promise<TlsListener> {
  const injector = server.createConnectionInjector(grpc.ServerCredentials.createInsecure());
  const unauthenticated = new UnauthenticatedSockets();
  const listener = createServer({
    ...contextOptions(credentials),
    requestCert: true,
    rejectUnauthorized: true,
    ALPNProtocols: ['h2', streamProtocol],
    noDelay: true,
    blockList: new ConnectionRateLimit(),
  });
  listener.on('connection', (socket: Socket) => unauthenticated.add(socket));
  const streams = new Set<Socket>();
  let serveStream: ((socket: Socket) => Promise<void>) | undefined;
  listener.on('secureConnection', (socket) => {
    unauthenticated.release(socket);
    socket.on('error', () => {});
    if (socket.alpnProtocol !== streamProtocol) return injector.injectConnection(socket);
    streams.add(socket);
    const end = () => streams.delete(socket.destroy());
    if (serveStream === undefined) return void end();
    socket.write(greeting);
    void serveStream(socket).then(end, end);
  });
  const closeStreams = () => {
    serveStream = undefined;
    for (const socket of streams) socket.destroy();
  };
  await once(listener.listen(port, host, listenBacklog), 'listening');
  return {
    port: (listener.address() as AddressInfo).port,
    close: () => {
      unauthenticated.close();
      closeStreams();
      return new Promise((resolve) => listener.close(() => resolve()));
    },
    acceptStreams: (serve) => {
      serveStream = serve;
      return closeStreams;
    },
  };
}

/** Opens a byte stream. Resolves once a {@link listenWithTls} server has accepted it through `acceptStreams`. */
export async function connectWithTls(
  address: { host: string; port: number },
  credentials: Credentials,
  signal: AbortSignal,
): Promise<Socket> {
  const verification = { servername: tlsServerName, rejectUnauthorized: true };
  const socket = connect({
    ...address,
    ...contextOptions(credentials),
    ...verification,
    ALPNProtocols: [streamProtocol],
  });
  try {
    await once(
      socket.on('error', () => {}),
      'readable',
      { signal },
    );
    if (socket.read(greeting.length) === null) throw new Error('the connection was closed');
    return socket.setNoDelay();
  } catch (error) {
    socket.destroy();
    throw signal.aborted ? new Error('connecting timed out') : error;
  }
}

export function tlsChannel(
  credentials: Credentials,
  options: grpc.ChannelOptions,
): [grpc.ChannelCredentials, grpc.ChannelOptions] {
  return [
    // Set rejectUnauthorized, so that NODE_TLS_REJECT_UNAUTHORIZED=0 in a pod template cannot disable verification.
    grpc.credentials.createFromSecureContext(createSecureContext(contextOptions(credentials)), {
      rejectUnauthorized: true,
    }),
    { ...options, 'grpc.ssl_target_name_override': tlsServerName },
  ];
}

/** Explains a failed gRPC call. Uses the error text, because TLS and network failures have the same status code. */
export function describeCallError({ details, message }: grpc.ServiceError): string {
  return describeTlsError(details || message);
}

export function describeTlsError(text: string): string {
  const reason = /(?<=SSL routines:[^:]*:)[^:]+|[\w -]*certificate[\w -]*/.exec(text)?.[0].trim();
  if (reason === undefined) return text;
  return `TLS authentication failed (${reason}): the peer does not have this job's credentials`;
}
