import type { Duplex } from 'node:stream';
import { z } from 'zod';
import { type AllReduceErrorCode, allReduceClasses } from '../all-reduce-error.ts';
import { Broken } from './stream.ts';

/** Messages between two ranks, besides gradients. */
const messageSchema = z.discriminatedUnion('kind', [
  /** The answer to a rank that connects. */
  z.object({ kind: z.literal('accepted') }),
  z.object({ kind: z.literal('refused'), reason: z.string() }),
  /** All connections between the two ranks exist. */
  z.object({ kind: z.literal('connected') }),
  /** The sender has waited for the rank `for` for a long time. */
  z.object({ kind: z.literal('waiting'), for: z.int() }),
  /** The sender has all sums that it needs, and leaves. */
  z.object({ kind: z.literal('leaving') }),
  /** The exchange of the sender has failed. */
  z.object({
    kind: z.literal('failed'),
    code: z.enum(Object.keys(allReduceClasses) as AllReduceErrorCode[]),
    message: z.string(),
    blamedRank: z.int().optional(),
  }),
]);
export type LinkMessage = z.infer<typeof messageSchema>;

/** No rank sends more than this before the other end reads it. */
const maxBytes = 16_384;
const maxMessages = 8;

/** A connection that carries lines of JSON. If it ends, that is noticed at once. */
export class Link {
  readonly #stream: Duplex;
  readonly #messages: LinkMessage[] = [];
  #text = '';
  #end: string | undefined;
  #changed = Promise.withResolvers<void>();

  constructor(stream: Duplex) {
    this.#stream = stream;
    stream.on('data', (bytes: Buffer) => this.#take(bytes.toString()));
    stream.on('error', (error) => this.#over(error.message));
    for (const end of ['end', 'close']) stream.on(end, () => this.#over('it closed the connection'));
    stream.resume();
  }

  send(message: LinkMessage): void {
    this.#stream.write(Buffer.from(`${JSON.stringify(message)}\n`));
  }

  /** Rejects with {@link Broken} when there are no more messages. */
  async next(): Promise<LinkMessage> {
    for (;;) {
      const message = this.#messages.shift();
      if (message !== undefined) return message;
      if (this.#end !== undefined) throw new Broken(this.#end);
      await this.#changed.promise;
    }
  }

  /** Closes the connection. What was sent before still arrives. */
  close(): void {
    this.#stream.end();
  }

  #take(text: string): void {
    const lines = `${this.#text}${text}`.split('\n');
    this.#text = lines.pop()!;
    const messages = lines.map(parse);
    const isTooMuch = this.#text.length > maxBytes || this.#messages.length + messages.length > maxMessages;
    if (isTooMuch || messages.includes(undefined)) {
      this.#over('it sent something that cannot be understood');
      this.#stream.destroy();
      return;
    }
    this.#messages.push(...messages.filter((message) => message !== undefined));
    this.#wake();
  }

  #over(reason: string): void {
    this.#end ??= reason;
    this.#wake();
  }

  #wake(): void {
    this.#changed.resolve();
    this.#changed = Promise.withResolvers<void>();
  }
}

function parse(line: string): LinkMessage | undefined {
  try {
    return messageSchema.safeParse(JSON.parse(line)).data;
  } catch {
    return undefined;
  }
}
