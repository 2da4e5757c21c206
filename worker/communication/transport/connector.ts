import type { Duplex } from 'node:stream';
import type { Connection } from './connection.ts';

export interface Address {
  host: string;
  port: number;
}

export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/** Creates TCP or gRPC connections. Both carry the same byte stream. */
export interface Connector {
  readonly port: number;
  /** Starts to listen. `accept` resolves to whether a connection is admitted. Rejects if the port cannot be used. */
  listen(address: Address, accept: (stream: Duplex) => Promise<boolean>): Promise<void>;
  /** Connects to a peer and returns a paused stream. Rejects if the peer is unreachable. */
  dial(address: Address): Promise<Duplex>;
  /** Takes a stream off the event loop, and returns a connection that worker threads can use. */
  detach(stream: Duplex): Connection;
  close(): void;
}
