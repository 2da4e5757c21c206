import { once } from 'node:events';
import type { AddressInfo, Socket } from 'node:net';
import { createSecureContext, createServer, type SecureContextOptions } from 'node:tls';
import * as grpc from '@grpc/grpc-js';
import { type Credentials, tlsServerName } from '@hayate/crds/credentials.ts';
import { ConnectionRateLimit, listenBacklog } from './rate-limit.ts';
import { UnauthenticatedSockets } from './unauthenticated.ts';

export interface TlsListener {
  port: number;
  /**
   * Stops listening, and resolves once all authenticated connections have closed. The gRPC server's `tryShutdown` does
   * not wait for injected connections.
   */
  close: () => Promise<void>;
}

/** The job's certificate is both the identity of each end and its only trust anchor. */
function contextOptions({ certificate, privateKey }: Credentials): SecureContextOptions {
  return { ca: certificate, cert: certificate, key: privateKey, minVersion: 'TLSv1.3' };
}

/**
 * Serves gRPC over mutual TLS. TLS is terminated here, because grpc-js does not limit connections that are still in
 * the handshake. Rejects if the port cannot be used.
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
    ALPNProtocols: ['h2'],
    noDelay: true,
    blockList: new ConnectionRateLimit(),
  });
  listener.on('connection', (socket: Socket) => unauthenticated.add(socket));
  listener.on('secureConnection', (socket) => {
    unauthenticated.release(socket);
    injector.injectConnection(socket.on('error', () => {}));
  });
  await once(listener.listen(port, host, listenBacklog), 'listening');
  return {
    port: (listener.address() as AddressInfo).port,
    close: () => {
      unauthenticated.close();
      return new Promise((resolve) => listener.close(() => resolve()));
    },
  };
}

/** The credentials and options arguments of a gRPC client that connects to {@link listenWithTls}. */
export function tlsChannel(
  credentials: Credentials,
  options: grpc.ChannelOptions,
): [grpc.ChannelCredentials, grpc.ChannelOptions] {
  return [
    // Explicit, so that NODE_TLS_REJECT_UNAUTHORIZED=0 in a pod template does not disable verification.
    grpc.credentials.createFromSecureContext(createSecureContext(contextOptions(credentials)), {
      rejectUnauthorized: true,
    }),
    { ...options, 'grpc.ssl_target_name_override': tlsServerName },
  ];
}

/** gRPC reports both TLS and network failures as UNAVAILABLE, so only the text tells them apart. */
export function describeCallError({ details, message }: grpc.ServiceError): string {
  const text = details || message;
  const reason = /(?<=SSL routines:[^:]*:)[^:]+|[\w -]*certificate[\w -]*/.exec(text)?.[0].trim();
  if (reason === undefined) return text;
  return `TLS authentication failed (${reason}): the peer does not have this job's credentials`;
}
