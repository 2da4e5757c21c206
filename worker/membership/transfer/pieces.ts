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
 * Carries the pieces of checkpoint/pieces.ts over plain TLS connections to the control port. gRPC would copy each byte
 * into several new buffers, and keeps HTTP/2's window of 64 KiB.
 *
 * A frame is the length of a JSON header, the header, and the values. The receiver handles the frames of a connection
 * in order, and acknowledges each one once its piece has reached all its destinations. This bounds the receiver's
 * memory. Ranks cannot deadlock, because each connection carries the pieces of one level of the tree, and a piece is
 * forwarded only to a deeper level.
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

/** The answer to a frame, empty on success. `lostRank` is a rank to which the piece could not be forwarded. */
const answerHeader = z.object({ error: z.string().optional(), lostRank: count.optional() });
type Answer = z.output<typeof answerHeader>;

/** Small enough that encrypting or placing a frame does not delay a heartbeat. */
const maxFrameBytes = 1 << 20;
const maxHeaderBytes = 4096;
/** Two 32-bit lengths: of the header and of the values. */
const prefixBytes = 8;

function writeFrame(socket: Socket, header: object, values: Uint8Array = new Uint8Array()): void {
  const json = Buffer.from(JSON.stringify(header));
  socket.write(Buffer.concat([new Uint8Array(Uint32Array.of(json.length, values.length).buffer), json]));
  if (values.length > 0) socket.write(values);
}

/** Yields the frames of a connection until it ends. The `values` of a frame are valid until the next is requested. */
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
 * Passes the pieces of this attempt to `receive`, and answers when it has resolved.
 * @returns a function that closes the connections, and accepts no more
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

/** A connection on which frames are sent without waiting for the answers to earlier ones. */
class Connection {
  readonly #socket: Socket;
  readonly #timeoutMs: number;
  readonly #unanswered: PromiseWithResolvers<Answer>[] = [];
  /** Set once the connection has ended. */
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

/** The most unanswered frames of one piece. Further frames would only wait in the socket's buffer. */
const framesInFlight = 4;

/** Sends pieces to other ranks, and connects to each when it first has a piece for it. */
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
   * Resolves once `rank` has placed and forwarded the piece.
   * @throws AllReduceError `peerLost`, which blames the rank at which the piece was lost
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
    // A frame is never sent again: a late duplicate could overwrite values that the receiver has loaded since.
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

  /** Returns the connection to `rank` for one level of the tree, and reconnects if it has ended. */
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
