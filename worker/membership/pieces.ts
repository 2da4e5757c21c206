import * as grpc from '@grpc/grpc-js';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { peerLostError } from '../communication/all-reduce-error.ts';
import { describeCallError, tlsChannel } from '../communication/auth/mutual-tls.ts';
import { channelOptions } from './channel.ts';
import { chunkBytes } from './coordinator.ts';
import { type Piece, PiecesClient, type PiecesServer, PiecesService } from './generated/control.ts';

/** How a rank reaches the others that share its copy of the state. It can be posted to another thread. */
export interface PieceReceivers {
  /** By shard index. The address is `ip:port`. */
  peers: readonly { rank: number; address: string }[];
  credentials: Credentials;
  attempt: number;
  timeoutMs: number;
}

/**
 * Passes the pieces of this attempt to `receive`.
 * @returns a function that removes the service
 */
export function servePieces(server: grpc.Server, attempt: number, receive: (piece: Piece) => void): () => void {
  server.addService(PiecesService, {
    put: ({ request }, done) => {
      try {
        if (request.attempt !== attempt) throw new Error(`it is in attempt ${attempt}`);
        receive(request);
        done(null, {});
      } catch (error) {
        done({ code: grpc.status.FAILED_PRECONDITION, details: (error as Error).message });
      }
    },
  } satisfies PiecesServer);
  return () => server.removeService(PiecesService);
}

/** Connects to each rank when it first has a piece for it. */
export class PieceSender implements Disposable {
  readonly #receivers: PieceReceivers;
  readonly #clients = new Map<number, PiecesClient>();

  constructor(receivers: PieceReceivers) {
    this.#receivers = receivers;
  }

  /** Resolves once the holder of shard `index` has the piece. Throws AllReduceError `peerLost`. */
  readonly send = async (index: number, { offset, data, ...place }: Omit<Piece, 'attempt'>): Promise<void> => {
    const { peers, credentials, attempt, timeoutMs } = this.#receivers;
    const { rank, address } = peers[index]!;
    const client = this.#clients.get(index) ?? new PiecesClient(address, ...tlsChannel(credentials, channelOptions));
    this.#clients.set(index, client);
    for (let at = 0; at < data.length; at += chunkBytes) {
      const message = { ...place, attempt, offset: offset + at / 4, data: data.subarray(at, at + chunkBytes) };
      const options = { deadline: Date.now() + timeoutMs };
      const error = await new Promise<grpc.ServiceError | null>((resolve) =>
        client.put(message, new grpc.Metadata(), options, resolve),
      );
      if (error) throw peerLostError(rank, `cannot send its shards to ${address}: ${describeCallError(error)}`);
    }
  };

  [Symbol.dispose](): void {
    for (const client of this.#clients.values()) client.close();
  }
}
