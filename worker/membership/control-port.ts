import { setTimeout as sleep } from 'node:timers/promises';
import * as grpc from '@grpc/grpc-js';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { listenWithTls, type TlsListener } from '../communication/auth/mutual-tls.ts';
import type { Address } from '../communication/transport/connector.ts';
import { portInUse } from '../errors/port-in-use.ts';
import { channelOptions } from './channel.ts';

/** A worker's gRPC server. The server outlives an attempt, so each attempt adds and removes its own services. */
export interface ControlPort extends Pick<TlsListener, 'acceptStreams'> {
  server: grpc.Server;
  port: number;
  /** Waits up to `flushMs` for clients to receive their last message and disconnect, then shuts down. */
  close: (flushMs: number) => Promise<void>;
}

/** @throws PortInUseError */
export async function openControlPort(address: Address, credentials: Credentials): Promise<ControlPort> {
  // Keep gRPC from printing errors to stderr, because the worker's log already reports them.
  grpc.setLogVerbosity(grpc.logVerbosity.NONE);
  const server = new grpc.Server({
    ...channelOptions,
    'grpc.max_concurrent_streams': 16,
    'grpc.max_metadata_size': 8192,
  });
  const listener = await listenWithTls(server, address, credentials).catch((cause: unknown) => {
    server.forceShutdown();
    throw portInUse(address.host, address.port, 'free it or set communication.port', cause);
  });
  const close = async (flushMs: number) => {
    await Promise.race([listener.close(), sleep(flushMs)]);
    server.forceShutdown();
  };
  return { server, port: listener.port, acceptStreams: listener.acceptStreams, close };
}
