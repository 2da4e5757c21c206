import type { Duplex } from 'node:stream';
import { parseOptional } from '@hayate/crds/optional-input.ts';
import { z } from 'zod';
import { type AllReduceErrorCode, allReduceClasses } from '../../errors/all-reduce-error.ts';
import { ConnectionClosedError } from './stream.ts';

const messageSchema = z.discriminatedUnion('kind', [
  /** Responses to the handshake of a control connection or a data connection. */
  z.object({ kind: z.literal('accepted') }),
  z.object({ kind: z.literal('rejected'), reason: z.string() }),
  /** All connections between the two ranks are established. */
  z.object({ kind: z.literal('connected') }),
  /** The sender has been waiting for the rank given in `for`, and half of the timeout has passed. */
  z.object({ kind: z.literal('waiting'), for: z.int() }),
  /** The sender has completed its all-reduces and is shutting down. */
  z.object({ kind: z.literal('leaving') }),
  z.object({
    kind: z.literal('failed'),
    code: z.enum(Object.keys(allReduceClasses) as AllReduceErrorCode[]),
    message: z.string(),
    blamedRank: z.int().optional(),
  }),
]);
export type LinkMessage = z.infer<typeof messageSchema>;

/** Limits on unread data, which a well-behaved peer never exceeds. */
const maxBytes = 16_384;
const maxMessages = 8;

/** A control connection that carries newline-delimited JSON and detects disconnects immediately. */
export class Link {
  readonly #stream: Duplex;
  readonly #messages: LinkMessage[] = [];
  #text = '';
  #end: string | undefined;
  #changed = Promise.withResolvers<void>();

  constructor(stream: Duplex) {
    this.#stream = stream;
    stream.on('data', (bytes: Buffer) => this.#take(bytes.toString()));
    stream.on('error', (error) => this.#onClosed(error.message));
    for (const end of ['end', 'close']) stream.on(end, () => this.#onClosed('it closed the connection'));
    stream.resume();
  }

  get isOpen(): boolean {
    return this.#end === undefined;
  }

  send(message: LinkMessage): void {
    this.#stream.write(Buffer.from(`${JSON.stringify(message)}\n`));
  }

  /** Rejects with {@link ConnectionClosedError} when there are no more messages. */
  async next(): Promise<LinkMessage> {
    for (;;) {
      const message = this.#messages.shift();
      if (message !== undefined) return message;
      if (this.#end !== undefined) throw new ConnectionClosedError(this.#end);
      await this.#changed.promise;
    }
  }

  close(): void {
    this.#stream.end();
  }

  #take(text: string): void {
    const lines = `${this.#text}${text}`.split('\n');
    this.#text = lines.pop()!;
    const messages = lines.map(parse);
    const isTooMuch = this.#text.length > maxBytes || this.#messages.length + messages.length > maxMessages;
    if (isTooMuch || messages.includes(undefined)) {
      this.#onClosed('it sent an invalid control message');
      this.#stream.destroy();
      return;
    }
    this.#messages.push(...messages.filter((message) => message !== undefined));
    this.#wake();
  }

  #onClosed(reason: string): void {
    this.#end ??= reason;
    this.#wake();
  }

  #wake(): void {
    this.#changed.resolve();
    this.#changed = Promise.withResolvers<void>();
  }
}

const parse = (line: string): LinkMessage | undefined => messageSchema.safeParse(parseOptional(line)).data;
