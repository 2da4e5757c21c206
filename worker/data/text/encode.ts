import { ProgramError } from '../../program/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { ChatTemplate, type Span } from './chat-template.ts';
import { type Chat, checked, commonLength, type Document, type Example } from './documents.ts';
import { sourceOf } from './tokenizer.ts';

/** Set in a token id if predicting the token counts toward the loss. */
export const labelBit = 2 ** 31;

export interface EncodeSettings {
  eosId: number | undefined;
  /** A pretrained model may have no embedding for the last tokens of its tokenizer. */
  vocabSize?: number;
  chatTemplate: string | undefined;
  specialTokens: Readonly<Record<string, string>> | undefined;
  assistantOnlyLoss: boolean;
}

/** Gives documents the token ids and labels of TRL's `SFTTrainer`, except that BOS and EOS are never doubled. */
export class Encoder {
  readonly #tokenizer: Tokenizer;
  readonly #settings: EncodeSettings;
  /** The first token that the post-processor adds. */
  readonly #addedId: number | undefined;
  #template: ChatTemplate | undefined;

  constructor(tokenizer: Tokenizer, settings: EncodeSettings) {
    this.#tokenizer = tokenizer;
    this.#settings = settings;
    this.#addedId = tokenizer.encode('')[0];
  }

  /**
   * Returns token ids with {@link labelBit}.
   * @throws ProgramError if the chat template is missing or unusable, and Error if the document is
   */
  encode(document: Document): Uint32Array {
    const tokens = this.#encode(document);
    const { vocabSize = Infinity } = this.#settings;
    const unknown = tokens.find((token) => (token & ~labelBit) >= vocabSize);
    if (unknown === undefined) return tokens;
    throw new Error(`the model has no embedding for the token ${this.#tokenizer.decode([unknown & ~labelBit])}`);
  }

  #encode(document: Document): Uint32Array {
    if (document.kind === 'text')
      return labelled(document.text === '' ? [] : this.#withEos(this.#withBos(document.text)), [[0, Infinity]]);
    const tokens = document.kind === 'chat' ? this.#chat(document) : this.#completion(document.prompt, document.text);
    if (firstLabelOf(tokens) === 0) throw new Error('the row has no trainable tokens');
    return tokens;
  }

  /**
   * The rows of a corpus for one example: two for a preference pair, whose labels start at the same token. The tokens
   * of a classified text are followed by a place for its label.
   */
  encodeExample(example: Example): Uint32Array[] {
    if (example.kind === 'classified') return [Uint32Array.from([...this.#tokenizer.encode(example.text), labelBit])];
    if (example.kind !== 'preference') return [this.encode(example)];
    const pair = [this.encode(example.chosen), this.encode(example.rejected)];
    const first = Math.min(...pair.map(firstLabelOf));
    return pair.map((tokens) => tokens.map((token, at) => (at < first ? token : token | labelBit)));
  }

  /** A token may span the boundary, so the texts are tokenized together. Labels start where the prompt's ids end. */
  #completion(prompt: string, completion: string): Uint32Array {
    const ids = this.#withEos(this.#withBos(checked(prompt + completion)));
    return labelled(ids, [[commonLength(this.#withBos(prompt), ids), Infinity]]);
  }

  #chat(chat: Chat): Uint32Array {
    const { chatTemplate, specialTokens, assistantOnlyLoss } = this.#settings;
    if (chatTemplate === undefined) {
      const advice = "use the model's Instruct variant, or set chatTemplate";
      throw new ProgramError('badBatch', `the data has chats, but the model has no chat template; ${advice}`);
    }
    const template = (this.#template ??= new ChatTemplate(chatTemplate, specialTokens));
    const encode = (text: string) => this.#tokenizer.encode(checked(text), { addSpecialTokens: false });
    const { messages, promptMessages, variables } = chat;
    const text = template.render(messages, variables);
    template.requireComplete(chat, text);
    const ids = encode(text);
    if (assistantOnlyLoss)
      return labelled(ids, tokenSpans(this.#tokenizer, text, ids, template.assistantSpans(chat, text)));
    if (promptMessages === 0) return labelled(ids, [[0, Infinity]]);
    const prompt = template.render(messages.slice(0, promptMessages), { ...variables, add_generation_prompt: true });
    return labelled(ids, [[commonLength(encode(prompt), ids), Infinity]]);
  }

  #withBos(text: string): number[] {
    const ids = this.#tokenizer.encode(text);
    return ids.length > 1 && ids[0] === this.#addedId && ids[1] === ids[0] ? ids.slice(1) : ids;
  }

  #withEos(ids: number[]): number[] {
    const { eosId } = this.#settings;
    if (eosId === undefined) return ids;
    // The last one may be the post-processor's.
    const text = ids.at(-1) === eosId ? ids.slice(0, -1) : ids;
    const tail = text.slice(-4);
    const at = tail.lastIndexOf(eosId);
    return at >= 0 && this.#tokenizer.decode(tail.slice(at + 1)).trim() === '' ? text : [...text, eosId];
  }
}

/** The index of the first token that is predicted, or 0 if there is none. Nothing predicts the token at index 0. */
export function firstLabelOf(tokens: Uint32Array): number {
  return Math.max(
    0,
    tokens.findIndex((token, at) => at > 0 && token >= labelBit),
  );
}

function labelled(ids: readonly number[], spans: readonly Span[]): Uint32Array {
  const tokens = Uint32Array.from(ids);
  for (const [start, end] of spans) for (let at = start; at < Math.min(end, ids.length); at++) tokens[at]! |= labelBit;
  return tokens;
}

/**
 * The tokens that overlap each span of the text, as in transformers. The tokenizer gives no offsets, so the text before
 * a boundary is tokenized again. That starts at the last special token, across which no tokens merge.
 */
function tokenSpans(tokenizer: Tokenizer, text: string, ids: readonly number[], spans: readonly Span[]): Span[] {
  const specials = sourceOf(tokenizer)?.specials;
  let anchor = { offset: 0, index: 0 };
  let [scanned, searchFrom] = [0, 0];
  const locate = (boundary: number): { index: number; isInside: boolean } => {
    for (; scanned < ids.length; scanned++) {
      const special = specials?.get(ids[scanned]!);
      if (special === undefined) continue;
      const offset = text.indexOf(special, searchFrom);
      if (offset < 0 || offset + special.length > boundary) break;
      [anchor, searchFrom] = [{ offset, index: scanned }, offset + special.length];
    }
    const prefix = tokenizer.encode(text.slice(anchor.offset, boundary), { addSpecialTokens: false });
    let index = anchor.index + commonLength(prefix, ids, anchor.index);
    if (index === anchor.index + prefix.length) return { index, isInside: false };
    const { length } = tokenizer.decode(prefix);
    const lengthTo = (end: number) => tokenizer.decode(ids.slice(anchor.index, end)).length;
    while (index < ids.length && lengthTo(index) < length && lengthTo(index + 1) <= length) index++;
    return { index, isInside: lengthTo(index) < length };
  };
  return spans
    .filter(([start, end]) => start < end)
    .map(([start, end]) => {
      const [first, last] = [locate(start), locate(end)];
      return [first.index, last.index + Number(last.isInside)];
    });
}
