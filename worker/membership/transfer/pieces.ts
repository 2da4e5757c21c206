import * as grpc from '@grpc/grpc-js';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { describeCallError, tlsChannel } from '../../communication/auth/mutual-tls.ts';
import { AllReduceError, peerLostError } from '../../errors/all-reduce-error.ts';
import { channelOptions } from '../channel.ts';
import { chunkBytes } from '../coordinator.ts';
import { type Piece, PiecesClient, type PiecesServer, PiecesService, type Placed } from '../generated/control.ts';

/** How a rank reaches the others. It can be posted to another thread. */
export interface PieceReceivers {
  rank: number;
  /** By rank, as `ip:port`. */
  addresses: readonly string[];
  credentials: Credentials;
  attempt: number;
  connectTimeoutMs: number;
  timeoutMs: number;
}

/**
 * Passes the pieces of this attempt to `receive`, and answers when it has resolved. So the reader of a piece waits for
 * its last hop, which bounds the memory of the ranks in between.
 * @returns a function that removes the service
 */
export function servePieces(
  server: grpc.Server,
  attempt: number,
  receive: (piece: Piece) => Promise<void>,
): () => void {
  server.addService(PiecesService, {
    put: ({ request }, done) => {
      const refuse = (details: string) => done({ code: grpc.status.FAILED_PRECONDITION, details });
      if (request.attempt !== attempt) return refuse(`it is in attempt ${attempt}`);
      receive(request).then(
        () => done(null, { error: '' }),
        (error: Error) =>
          error instanceof AllReduceError
            ? done(null, { lostRank: error.blamedRank, error: error.message })
            : refuse(error.message),
      );
    },
  } satisfies PiecesServer);
  return () => server.removeService(PiecesService);
}

/** Connects to a rank when it first has a piece for it. */
export class PieceSender implements Disposable {
  readonly rank: number;
  readonly worldSize: number;
  readonly #receivers: PieceReceivers;
  readonly #connections = new Map<number, { client: PiecesClient; settled: Promise<unknown> }>();
  #isClosed = false;

  constructor(receivers: PieceReceivers) {
    this.rank = receivers.rank;
    this.worldSize = receivers.addresses.length;
    this.#receivers = receivers;
  }

  /**
   * Resolves once `rank` has placed and forwarded the piece.
   * @throws AllReduceError `peerLost`, which blames the rank at which the piece was lost
   */
  readonly send = async (rank: number, { offset, data, ...place }: Omit<Piece, 'attempt'>): Promise<void> => {
    const { addresses, attempt, timeoutMs } = this.#receivers;
    const address = addresses[rank];
    const client = await this.#connect(rank);
    // A call is not retried: a late duplicate could overwrite values that the receiver has loaded since.
    for (let at = 0; at < data.length; at += chunkBytes) {
      const message = { ...place, attempt, offset: offset + at, data: data.subarray(at, at + chunkBytes) };
      const { lostRank, error } = await new Promise<Placed>((resolve, reject) =>
        client.put(message, new grpc.Metadata(), { deadline: Date.now() + timeoutMs }, (failure, placed) => {
          if (!failure) return resolve(placed);
          reject(peerLostError(rank, `cannot send its shards to ${address}: ${describeCallError(failure)}`));
        }),
      );
      if (lostRank !== undefined) throw new AllReduceError('peerLost', error, { blamedRank: lostRank });
    }
  };

  /** gRPC retries with backoff until the timeout. If it has not connected by then, the first call says why. */
  async #connect(rank: number): Promise<PiecesClient> {
    const { addresses, credentials, connectTimeoutMs } = this.#receivers;
    if (this.#isClosed) throw new Error('its attempt has ended');
    if (!this.#connections.has(rank)) {
      const client = new PiecesClient(addresses[rank]!, ...tlsChannel(credentials, channelOptions));
      const settled = new Promise((resolve) => client.waitForReady(Date.now() + connectTimeoutMs, resolve));
      this.#connections.set(rank, { client, settled });
    }
    const { client, settled } = this.#connections.get(rank)!;
    await settled;
    return client;
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    for (const { client } of this.#connections.values()) client.close();
  }
}
