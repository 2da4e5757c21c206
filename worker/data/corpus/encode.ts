import { quotation } from '@hayate/crds/quotation.ts';
import { ProgramError } from '../../errors/program-error.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';
import { beginsWith } from '../chat/chat-answer.ts';
import type { TemplateTokens, Variables } from '../chat/chat-dialect.ts';
import { ChatTemplate, type LabelledText } from '../chat/chat-template.ts';
import { type Chat, commonLength, flagOf, promptLengthOf, reasoningKeys } from '../chat/messages.ts';
import { reasoningRemark } from '../chat/remarks.ts';
import { splitHashOf } from '../content-split.ts';
import { joinTexts } from '../tokenizer/special-tokens.ts';
import { sourceOf } from '../tokenizer/tokenizer.ts';
import { Cells, checked } from './cells.ts';
import type { KnownLabels } from './classified-rows.ts';
import {
  type Document,
  type Example,
  exampleOf,
  mayBeChat,
  promptTextOf,
  type RowFormat,
  remarkOn,
  splitTextOf,
  systemTextOf,
} from './documents.ts';

/** This bit is set in a token id if the token is a label, that is, if predicting it counts toward the loss. */
export const labelBit = 2 ** 31;
export const idOf = (token: number): number => token % labelBit;

export interface EncodeSettings extends TemplateTokens {
  /** The number of rows in the model's embedding. If a text has a token id outside this range, encoding fails. */
  vocabSize?: number;
  chatTemplate: string | undefined;
  assistantOnlyLoss: boolean;
  /** Set here, and not with each request, because there may be thousands. */
  knownLabels?: KnownLabels | undefined;
}

export interface EncodedRow {
  /** Token ids, with {@link labelBit} set on labels. Empty if the row has nothing to train on. */
  sequences: Uint32Array[];
  /** How many sequences at the end of `sequences` belong to the rejected answer of a preference pair. */
  rejected: number;
  /** The names of the row's columns and chat fields that are not used for training. */
  unused: string[];
  /** Decides the row's validation split. NaN if the row is marked as not trained. */
  splitHash: number;
  /** Like `splitHash`, but also depends on the system messages. Absent if there are none. */
  systemHash?: number;
  /** Identifies the prompt of a preference pair. */
  promptHash?: number;
  /** The label of a classifier's row. */
  label?: string;
  /** The label as a number, or the margin of a scored pair. */
  score?: number;
  /** The spelling of a label that is a number in a string. */
  spelling?: string | undefined;
  /** The column that the row's reasoning is from, if neither the user nor the model has asked for reasoning. */
  unaskedColumn?: string | undefined;
  /** Set if the prompt is a string outside a chat. It is `templated` if it has a special token. */
  prompt?: 'plain' | 'templated';
  /** The summary counts the rows that have each remark. */
  remarks: string[];
  /** The value of a column `label` that nothing has used: true, false, or `other` if it is not a flag. */
  unusedLabel?: boolean | 'other';
}

/** The text from one special token to the next. A piece can be tokenized alone, since no token spans two pieces. */
interface Piece {
  text: string;
  ids: number[];
}

/** The cache of tokenized pieces is emptied when it holds this many characters. */
const maxCachedLength = 1 << 21;

/** Tokenizes and labels documents like TRL's `SFTTrainer`, except that BOS and EOS are never doubled. */
export class Encoder {
  readonly #tokenizer: Tokenizer;
  readonly #settings: EncodeSettings;
  /** The first special token that the tokenizer adds to every text, usually BOS. */
  readonly #addedId: number | undefined;
  #template: ChatTemplate | undefined;
  /** Caches the token ids of each piece, because the same pieces, such as system prompts, recur in many chats. */
  readonly #pieces = new Map<string, number[]>();
  #cachedLength = 0;
  /** The pieces of the previous sequence. Sequences from one chat share a prefix, so these pieces can be reused. */
  #previous: Piece[] = [];

  constructor(tokenizer: Tokenizer, settings: EncodeSettings) {
    this.#tokenizer = tokenizer;
    this.#settings = settings;
    this.#addedId = tokenizer.encode('')[0];
  }

  /**
   * Tokenizes a row. A row that is classified or scored is one sequence, with one more token at its end, like
   * the last label of other sequences. If the row has two texts, `labelBit` marks the token after the first text.
   * @throws ProgramError if the chat template is missing or unusable, and Error if the row is invalid
   */
  encodeRow(row: unknown, rowFormat: RowFormat): EncodedRow {
    const { format } = rowFormat;
    const cells = new Cells(row, rowFormat);
    const labels = rowFormat.labels && { ...rowFormat.labels, known: this.#settings.knownLabels };
    const example = exampleOf(cells, { ...rowFormat, labels, template: this.#chatTemplate });
    const encoded = this.#encodeExample(example, cells.unused, rowFormat.scoresPairs === true);
    const remarks = [remarkOn(example) ?? []].flat();
    if (format === 'text' || format === 'classification' || example.kind === 'untrained')
      return { ...encoded, remarks };
    const chats = (example.kind === 'preference' ? [example.chosen, example.rejected] : [example]).filter(isChat);
    const system = systemTextOf(example);
    const prompt = mayBeChat(format) && !rowFormat.layout?.hasChats && cells.peek('prompt');
    return {
      ...encoded,
      unaskedColumn: this.#unaskedColumnOf(cells, example),
      ...(typeof prompt === 'string' && {
        prompt: sourceOf(this.#tokenizer)?.specialPattern?.test(prompt) ? 'templated' : 'plain',
      }),
      remarks: [
        ...new Set([...cells.remarks, ...remarks, ...chats.flatMap((chat) => this.#chatTemplate().remarksOn(chat))]),
      ],
      ...(system !== '' && { systemHash: splitHashOf(system + splitTextOf(example)) }),
      ...(cells.unused.includes(cells.nameOf('label')!) &&
        cells.has('label') && { unusedLabel: flagOf(cells.peek('label')) ?? 'other' }),
    };
  }

  #unaskedColumnOf(cells: Cells, example: Example): string | undefined {
    const column = reasoningKeys.find((name) => cells.remarks.has(reasoningRemark(name)) && !cells.isMapped(name));
    const promptOpensThought = example.kind === 'completion' && example.prompt.trimEnd().endsWith('<think>');
    if (column === undefined || promptOpensThought) return undefined;
    return this.#settings.chatTemplate !== undefined && this.#chatTemplate().hasThoughts ? undefined : column;
  }

  #encodeExample(example: Example, unused: string[], scoresPairs: boolean): Omit<EncodedRow, 'remarks'> {
    if (example.kind === 'untrained') return { sequences: [], rejected: 0, unused: [], splitHash: Number.NaN };
    const splitHash = splitHashOf(splitTextOf(example));
    if (example.kind === 'classified') {
      const { label, score, spelling } = example;
      return { sequences: [this.#classified(example)], rejected: 0, unused, splitHash, label, score, spelling };
    }
    const documents = example.kind === 'preference' ? [example.chosen, example.rejected] : [example];
    const chats = documents.filter(isChat);
    if (example.kind === 'preference' && scoresPairs) {
      const [chosen, rejected] = documents.map((document) => this.#wholeIds(document)) as [number[], number[]];
      const prompt = promptTextOf(example.chosen);
      for (const chat of chats) unused.push(...new Set(this.#chatTemplate().unusedKeys(chat)));
      const sequences = [scoredSequence([...chosen, ...rejected], chosen.length)];
      const promptHash = prompt === '' ? splitHash : splitHashOf(prompt);
      return { sequences, rejected: 0, unused, splitHash, promptHash, score: example.margin ?? 0 };
    }
    // DPO compares the two answers of a pair, so both must be rendered with the same template variables.
    const firstVariables = chats.length > 1 ? this.#chatTemplate().sharedVariables(chats) : undefined;
    const [chosen = [], rejected = []] = documents.map((document) => this.#encode(document, firstVariables));
    for (const chat of chats) unused.push(...new Set(this.#chatTemplate().unusedKeys(chat)));
    if (example.kind !== 'preference') return { sequences: chosen, rejected: 0, unused, splitHash };
    if (chosen.length === 0 || rejected.length === 0) return { sequences: [], rejected: 0, unused, splitHash };
    // In a preference pair, make the labels of both answers start at the same token index. The indices can differ,
    // because the tokenizer may merge the end of the prompt with the start of only one of the answers.
    const pair = [chosen[0]!, rejected[0]!];
    const first = Math.min(...pair.map(firstLabelOf));
    const [chosenStart, rejectedStart] = documents.map((each) => (isChat(each) ? promptLengthOf(each) : 0));
    const hasOnePrompt = chosenStart === rejectedStart && commonLength(pair[0]!, pair[1]!) >= first;
    if (hasOnePrompt)
      for (const tokens of pair) for (let at = firstLabelOf(tokens); at >= first; at--) tokens[at]! |= labelBit;
    const promptHash = splitHashOf(promptTextOf(example.chosen));
    return { sequences: [...chosen, ...rejected], rejected: rejected.length, unused, splitHash, promptHash };
  }

  #classified({ text, textPair }: Extract<Example, { kind: 'classified' }>): Uint32Array {
    // As in a pipeline of transformers, an empty second text counts as none.
    if (!textPair) return scoredSequence(this.#embedded(this.#tokenizer.encode(text)));
    const texts = [text, textPair].map((each) => this.#tokenizer.encode(each, { addSpecialTokens: false }));
    const { ids, firstEnd } = joinTexts(sourceOf(this.#tokenizer)!.templates, texts);
    return scoredSequence(this.#embedded(ids), firstEnd);
  }

  /** Tokenizes one side of a pair like TRL's `RewardTrainer`. */
  #wholeIds(document: Document): number[] {
    const tokens = isChat(document)
      ? this.#tokenize({ text: this.#chatTemplate().wholeText(document), spans: [] })
      : this.#plain(document);
    if (tokens.length === 0) throw new Error('one side of the pair has no tokens');
    return Array.from(tokens, (token) => token % labelBit);
  }

  #encode(document: Document, firstVariables: Variables | undefined): Uint32Array[] {
    const sequences = document.kind === 'chat' ? this.#chat(document, firstVariables) : [this.#plain(document)];
    if (document.kind !== 'text' && sequences.some((tokens) => firstLabelOf(tokens) === 0))
      throw new Error('the row has no trainable tokens');
    return sequences;
  }

  #embedded(ids: number[]): number[] {
    const unknown = ids.find((id) => id >= (this.#settings.vocabSize ?? Infinity));
    if (unknown === undefined) return ids;
    throw new Error(`the model has no embedding for a token of the row${quotation(this.#tokenizer.decode([unknown]))}`);
  }

  /** Tokenizes prompt and text together, because a token may span their boundary. The prompt's tokens get no labels. */
  #plain(document: Exclude<Document, Chat>): Uint32Array {
    if (document.kind === 'text')
      return labelled(document.text === '' ? [] : this.#withEos(this.#withBos(document.text)), 0);
    const ids = this.#withEos(this.#withBos(checked(document.prompt + (document.thought ?? '') + document.text)));
    return labelled(ids, commonLength(this.#withBos(document.prompt), ids));
  }

  #chat(chat: Chat, firstVariables: Variables | undefined): Uint32Array[] {
    const sequences = this.#chatTemplate().sequences(chat, !this.#settings.assistantOnlyLoss, firstVariables);
    return sequences.map((sequence) => this.#tokenize(sequence));
  }

  readonly #chatTemplate = (): ChatTemplate => {
    const { chatTemplate } = this.#settings;
    if (chatTemplate === undefined) {
      const advice = "use the model's Instruct variant, or set chatTemplate";
      throw new ProgramError('badData', `the data has chats, but the model has no chat template; ${advice}`);
    }
    this.#template ??= new ChatTemplate(chatTemplate, this.#tokenizer, this.#settings);
    return this.#template;
  };

  /** Tokenizes `text`. As in transformers, a token is a label if it overlaps one of the character ranges in `spans`. */
  #tokenize({ text, spans }: LabelledText): Uint32Array {
    const pieces = (this.#previous = this.#piecesOf(checked(text)));
    const tokens = new Uint32Array(pieces.reduce((sum, { ids }) => sum + ids.length, 0));
    let offset = 0;
    let count = 0;
    for (const { text: piece, ids } of pieces) {
      tokens.set(ids, count);
      for (const [start, end] of spans) {
        if (end <= offset || start >= offset + piece.length) continue;
        const first = this.#locate(piece, start - offset);
        const last = this.#locate(piece, end - offset);
        for (let at = first.index; at < last.index + Number(last.isInside); at++) tokens[count + at]! |= labelBit;
      }
      offset += piece.length;
      count += ids.length;
    }
    return tokens;
  }

  #piecesOf(text: string): Piece[] {
    let offset = 0;
    const kept: Piece[] = [];
    for (const piece of this.#previous) {
      if (!beginsWith(text, piece.text, offset)) break;
      offset += piece.text.length;
      kept.push(piece);
    }
    // Tokenize again from the start of the last kept piece, because that piece may continue in the new text.
    const rest = text.slice(offset - (kept.pop()?.text.length ?? 0));
    const boundary = sourceOf(this.#tokenizer)?.boundary;
    return kept.concat(
      (boundary ? rest.split(boundary) : [rest]).map((each) => ({ text: each, ids: this.#idsOf(each) })),
    );
  }

  #idsOf(piece: string): number[] {
    let ids = this.#pieces.get(piece);
    if (ids !== undefined) return ids;
    this.#cachedLength += piece.length;
    if (this.#cachedLength > maxCachedLength) {
      this.#pieces.clear();
      this.#cachedLength = 0;
    }
    ids = this.#embedded(this.#tokenizer.encode(piece, { addSpecialTokens: false }));
    this.#pieces.set(piece, ids);
    return ids;
  }

  /**
   * Finds the token at a character offset. The tokenizer reports no offsets, so the tokens of the text before `offset`
   * are counted instead.
   */
  #locate(piece: string, offset: number): { index: number; isInside: boolean } {
    const ids = this.#idsOf(piece);
    const prefix = this.#idsOf(piece.slice(0, Math.max(0, offset)));
    let index = commonLength(prefix, ids);
    if (index === prefix.length) return { index, isInside: false };
    const { length } = this.#tokenizer.decode(prefix);
    const lengthTo = (end: number) => this.#tokenizer.decode(ids.slice(0, end)).length;
    while (index < ids.length && lengthTo(index) < length && lengthTo(index + 1) <= length) index++;
    return { index, isInside: lengthTo(index) < length };
  }

  #withBos(text: string): number[] {
    const ids = this.#embedded(this.#tokenizer.encode(text));
    return ids.length > 1 && ids[0] === this.#addedId && ids[1] === ids[0] ? ids.slice(1) : ids;
  }

  #withEos(ids: number[]): number[] {
    const { eosTokenId: eosId } = this.#settings;
    if (eosId === undefined) return ids;
    // End the text with exactly one EOS. If the tokenizer has already appended an EOS, remove that EOS first.
    const text = ids.at(-1) === eosId ? ids.slice(0, -1) : ids;
    const tail = text.slice(-4);
    const at = tail.lastIndexOf(eosId);
    return at >= 0 && this.#tokenizer.decode(tail.slice(at + 1)).trim() === ''
      ? text
      : [...text, ...this.#embedded([eosId])];
  }
}

/** The index of the first label, or 0 if there is none. Token 0 is skipped, since nothing predicts it. */
export function firstLabelOf(tokens: Uint32Array): number {
  for (let at = 1; at < tokens.length; at++) if (tokens[at]! & labelBit) return at;
  return 0;
}

function scoredSequence(ids: readonly number[], firstEnd = ids.length): Uint32Array {
  const tokens = Uint32Array.from([...ids, labelBit]);
  tokens[firstEnd]! |= labelBit;
  return tokens;
}

const isChat = (example: Example) => example.kind === 'chat';

const labelled = (ids: readonly number[], first: number) =>
  Uint32Array.from(ids).map((id, at) => (at < first ? id : id | labelBit));
