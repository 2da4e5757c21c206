import type { Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Credentials } from '@hayate/crds/credentials.ts';
import { z } from 'zod';
import { connectWithTls, describeTlsError } from '../../communication/auth/mutual-tls.ts';
import type { Floats } from '../../engine/tensor.ts';
import { AllReduceError, peerLostError } from '../../errors/all-reduce-error.ts';
import type { ControlPort } from '../control-port.ts';
import { parseAddress } from '../hosts.ts';

/*
 * Sends runs of tensor values ("pieces", see checkpoint/pieces.ts) between ranks, over plain TLS connections to the
 * control port. gRPC is not used, because it copies each byte several times and keeps HTTP/2's window of 64 KiB.
 *
 * A frame consists of two lengths, a JSON header and the values. The receiver handles a connection's frames in order.
 * The receiver may have to forward the values to other ranks, along a routing tree. It acknowledges a frame only after
 * the values have reached all those ranks. This delay limits the receiver's memory use.
 *
 * Ranks cannot deadlock: each connection serves one level of the routing tree, and pieces only move to deeper levels.
 */

const count = z.int().min(0);
const pieceHeader = z.object({
  attempt: count,
  name: z.string(),
  first: count,
  width: count,
  stride: count,
  offset: count,
  depth: count,
  ranks: z.object({ first: count, end: count }),
  isBfloat16: z.boolean(),
});
type Piece = Omit<z.output<typeof pieceHeader>, 'attempt' | 'isBfloat16'> & { data: Floats };

/** The receiver's answer to a frame. It is empty on success. `lostRank` is set if forwarding to that rank failed. */
const answerHeader = z.object({ error: z.string().optional(), lostRank: count.optional() });
type Answer = z.output<typeof answerHeader>;

/** Frames are small, so that encrypting or copying a frame does not delay a heartbeat. */
const maxFrameBytes = 1 << 20;
const maxHeaderBytes = 4096;
/** A frame starts with two 32-bit integers: the length of its header and the length of its values. */
const prefixBytes = 8;

function writeFrame(socket: Socket, header: object, values: Uint8Array = new Uint8Array()): void {
  const json = Buffer.from(JSON.stringify(header));
  socket.write(Buffer.concat([new Uint8Array(Uint32Array.of(json.length, values.length).buffer), json]));
  if (values.length > 0) socket.write(values);
}

/** Yields the frames of a connection until it ends. Reading the next frame overwrites the previous frame's `values`. */
async function* readFrames(socket: Socket): AsyncGenerator<{ header: unknown; values: Uint8Array }> {
  const chunks = socket[Symbol.asyncIterator]() as AsyncIterator<Buffer>;
  let unread: Uint8Array = new Uint8Array();
  const fill = async (target: Uint8Array): Promise<boolean> => {
    for (let filled = 0; filled < target.length; ) {
      if (unread.length === 0) {
        const next = await chunks.next();
        if (next.done) return false;
        unread = next.value;
      }
      const part = unread.subarray(0, target.length - filled);
      target.set(part, filled);
      filled += part.length;
      unread = unread.subarray(part.length);
    }
    return true;
  };
  const prefix = new Uint8Array(prefixBytes);
  let buffer = new Uint8Array();
  while (await fill(prefix)) {
    const [headerBytes = 0, valueBytes = 0] = new Uint32Array(prefix.buffer);
    if (headerBytes > maxHeaderBytes || valueBytes > maxFrameBytes) throw new RangeError('a frame is too large');
    if (valueBytes > buffer.length) buffer = new Uint8Array(maxFrameBytes);
    const json = Buffer.alloc(headerBytes);
    const values = buffer.subarray(0, valueBytes);
    if (!(await fill(json)) || !(await fill(values))) return;
    yield { header: JSON.parse(String(json)), values };
  }
}

/** What a rank needs to connect to the other ranks. It is plain data, so it can be posted to another thread. */
export interface PieceReceivers {
  rank: number;
  /** The `ip:port` of each rank, indexed by rank. */
  addresses: readonly string[];
  credentials: Credentials;
  attempt: number;
  connectTimeoutMs: number;
  timeoutMs: number;
}

/**
 * Passes each incoming piece of this attempt to `receive`, and acknowledges the piece once `receive` has resolved.
 * @returns a function that closes the open connections and stops accepting new connections
 */
export function servePieces(
  control: Pick<ControlPort, 'acceptStreams'>,
  attempt: number,
  receive: (piece: Piece) => Promise<void>,
): () => void {
  const answer = async (header: unknown, { buffer, length }: Uint8Array): Promise<Answer> => {
    try {
      const { attempt: ofSender, isBfloat16, ...place } = pieceHeader.parse(header);
      if (ofSender !== attempt) return { error: `it is in attempt ${attempt}` };
      const data = isBfloat16 ? new Uint16Array(buffer, 0, length / 2) : new Float32Array(buffer, 0, length / 4);
      await receive({ ...place, data });
      return {};
    } catch (error) {
      const message = (error as Error).message.slice(0, maxHeaderBytes / 8);
      return { error: message, lostRank: error instanceof AllReduceError ? error.blamedRank : undefined };
    }
  };
  return control.acceptStreams(async (socket) => {
    for await (const { header, values } of readFrames(socket)) writeFrame(socket, await answer(header, values));
  });
}

const reconnectMs = 100;

/** A pipelined connection: a frame can be sent before the previous frames have been answered. */
class Connection {
  readonly #socket: Socket;
  readonly #timeoutMs: number;
  readonly #unanswered: PromiseWithResolvers<Answer>[] = [];
  failure: Error | undefined;

  constructor(socket: Socket, timeoutMs: number) {
    this.#socket = socket;
    this.#timeoutMs = timeoutMs;
    socket.on('timeout', () => socket.destroy(new Error(`no answer within ${timeoutMs / 1000} s`)));
    void this.#readAnswers();
  }

  /** `values` must stay unchanged until the answer arrives. */
  request(header: object, values: Uint8Array): Promise<Answer> {
    if (this.failure !== undefined) return Promise.reject(this.failure);
    const answer = Promise.withResolvers<Answer>();
    this.#unanswered.push(answer);
    this.#socket.setTimeout(this.#timeoutMs);
    writeFrame(this.#socket, header, values);
    return answer.promise;
  }

  close(): void {
    this.#socket.destroy();
  }

  async #readAnswers(): Promise<void> {
    try {
      for await (const { header } of readFrames(this.#socket)) {
        this.#unanswered.shift()?.resolve(answerHeader.parse(header));
        if (this.#unanswered.length === 0) this.#socket.setTimeout(0);
      }
      this.failure = new Error('the connection was closed');
    } catch (error) {
      this.failure = error as Error;
    }
    this.close();
    for (const { reject } of this.#unanswered.splice(0)) reject(this.failure);
  }
}

/** The maximum number of unanswered frames per piece. Further frames would only wait in the socket's buffer. */
const framesInFlight = 4;

/** Sends pieces of tensors to other ranks. Each connection is opened on first use. */
export class PieceSender implements Disposable {
  readonly rank: number;
  readonly worldSize: number;
  readonly #receivers: PieceReceivers;
  readonly #connections = new Map<string, Promise<Connection>>();
  #isClosed = false;

  constructor(receivers: PieceReceivers) {
    this.rank = receivers.rank;
    this.worldSize = receivers.addresses.length;
    this.#receivers = receivers;
  }

  /**
   * Sends a piece to `rank`. A piece may hold values for the shards of several ranks. Resolves once `rank` has stored
   * its own values, and has forwarded the remaining values to their ranks.
   * @throws AllReduceError `peerLost`, which names the rank that failed to receive the piece
   */
  readonly send = async (rank: number, { offset, data, ...place }: Piece): Promise<void> => {
    const { addresses, attempt } = this.#receivers;
    if (this.#isClosed) throw new Error('its attempt has ended');
    const throwLost = (reason: string): never => {
      throw peerLostError(rank, `cannot send its shards to ${addresses[rank]}: ${reason}`);
    };
    const onError = (error: Error) => throwLost(describeTlsError(error.message));
    const connection = await this.#connectionTo(rank, place.depth).catch(onError);
    const elementsPerFrame = maxFrameBytes / data.BYTES_PER_ELEMENT;
    let next = 0;
    // Never resend a frame. A late duplicate could overwrite newer values that the receiver has loaded in the meantime.
    const sendFrames = async () => {
      while (next < data.length) {
        const { buffer, byteOffset, byteLength } = data.subarray(next, next + elementsPerFrame);
        const header = { ...place, attempt, offset: offset + next, isBfloat16: data instanceof Uint16Array };
        next += elementsPerFrame;
        const values = new Uint8Array(buffer, byteOffset, byteLength);
        const { error, lostRank } = await connection.request(header, values).catch(onError);
        if (error === undefined) continue;
        if (lostRank === undefined) throwLost(error);
        throw new AllReduceError('peerLost', error, { blamedRank: lostRank });
      }
    };
    await Promise.all(Array.from({ length: framesInFlight }, sendFrames));
  };

  /** Returns the connection to `rank` for level `depth` of the routing tree. Reconnects if the connection has ended. */
  async #connectionTo(rank: number, depth: number): Promise<Connection> {
    const key = `${rank} ${depth}`;
    const known = this.#connections.get(key);
    const connection = await known;
    if (connection !== undefined && connection.failure === undefined) return connection;
    if (this.#connections.get(key) === known) this.#connections.set(key, this.#connect(rank));
    return await this.#connections.get(key)!;
  }

  async #connect(rank: number): Promise<Connection> {
    const { addresses, credentials, connectTimeoutMs, timeoutMs } = this.#receivers;
    const signal = AbortSignal.timeout(connectTimeoutMs);
    for (let waitMs = reconnectMs; ; waitMs *= 2) {
      try {
        return new Connection(await connectWithTls(parseAddress(addresses[rank]!), credentials, signal), timeoutMs);
      } catch (error) {
        await sleep(waitMs, undefined, { signal }).catch(() => {});
        if (signal.aborted || this.#isClosed) throw error;
      }
    }
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    for (const connecting of this.#connections.values())
      connecting.then(
        (connection) => connection.close(),
        () => {},
      );
  }
}
