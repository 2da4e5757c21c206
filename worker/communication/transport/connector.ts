import type { Duplex } from 'node:stream';
import type { Connection } from './connection.ts';

export interface Address {
  host: string;
  port: number;
}

/** Makes connections of one kind: TCP or gRPC. The bytes on them are the same. */
export interface Connector {
  /** The port on which it listens. */
  readonly port: number;
  /** Starts to listen. `accept` is called for each connection. Rejects if the port cannot be used. */
  listen(address: Address, accept: (stream: Duplex) => void): Promise<void>;
  /** Connects to another rank. Rejects if nobody answers. Nothing is read from the stream before the caller reads. */
  dial(address: Address): Promise<Duplex>;
  /** Takes a stream away from the event loop, and gives it to threads. */
  markReady(stream: Duplex): Connection;
  close(): void;
}
