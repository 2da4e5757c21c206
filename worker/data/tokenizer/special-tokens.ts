import { isObject } from '@hayate/crds/object-meta.ts';

/* Where a tokenizer puts its special tokens around one text or two, and how it cuts the texts. */

/** A special token, or the text with the index `text`. `type` is the token type. */
type Part = { type: number } & ({ id: number; text?: undefined } | { text: 0 | 1 });

export interface TextTemplates {
  single: readonly Part[];
  pair: readonly Part[];
}

interface TemplateProcessing {
  single: TemplateItem[];
  pair?: TemplateItem[];
  special_tokens?: Record<string, { tokens: string[] }>;
}
type TemplateItem = Partial<Record<'SpecialToken' | 'Sequence', { id: string; type_id: number }>>;

const first = { text: 0, type: 0 } as const;
const second = { text: 1, type: 1 } as const;

/**
 * Reads the `post_processor` of tokenizer.json. `@huggingface/tokenizers` cannot stand in for this, because it gives
 * RoBERTa a second token type, and does not say which tokens are those of the texts.
 */
export function templatesOf(processor: unknown, vocabulary: ReadonlyMap<string, number>): TextTemplates {
  const steps = isObject(processor) ? [processor['processors'] ?? processor].flat().filter(isObject) : [];
  const step = steps.find(({ type }) => type !== 'ByteLevel') ?? {};
  const tokenOf = (token: string, type: number) =>
    vocabulary.has(token) ? [{ id: vocabulary.get(token)!, type }] : [];
  const named = (name: 'cls' | 'sep', type = 0) => tokenOf((step[name] as [string])[0], type);
  switch (step['type']) {
    case 'BertProcessing': {
      const single = [...named('cls'), first, ...named('sep')];
      return { single, pair: [...single, second, ...named('sep', 1)] };
    }
    case 'RobertaProcessing': {
      const single = [...named('cls'), first, ...named('sep')];
      return { single, pair: [...single, ...named('sep'), { ...second, type: 0 }, ...named('sep')] };
    }
    case 'TemplateProcessing': {
      const { single, pair = [], special_tokens: specials = {} } = step as unknown as TemplateProcessing;
      const partsOf = ({ Sequence: text, SpecialToken: special }: TemplateItem): Part[] => {
        if (text !== undefined) return [{ text: text.id === 'A' ? 0 : 1, type: text.type_id }];
        const { id, type_id } = special!;
        return (specials[id]?.tokens ?? [id]).flatMap((token) => tokenOf(token, type_id));
      };
      return { single: single.flatMap(partsOf), pair: pair.flatMap(partsOf) };
    }
    default:
      return { single: [first], pair: [first, second] };
  }
}

const templateFor = (templates: TextTemplates, texts: number) => (texts === 1 ? templates.single : templates.pair);
const isSpecial = ({ text }: Part) => text === undefined;

/** Joins one text or two with their special tokens. */
export function joinTexts(templates: TextTemplates, texts: readonly (readonly number[])[]) {
  const parts = templateFor(templates, texts.length);
  const idsOfParts = parts.map((part) => (part.text === undefined ? [part.id] : texts[part.text]!));
  return {
    ids: idsOfParts.flat(),
    types: idsOfParts.flatMap((ids, at) => ids.map(() => parts[at]!.type)),
    /** The number of tokens up to the end of the first text. */
    firstEnd: idsOfParts.slice(0, parts.findIndex(({ text }) => text === 0) + 1).flat().length,
  };
}

/**
 * Undoes {@link joinTexts}.
 * @param firstEnd undefined for a single text
 */
export function separateTexts(
  templates: TextTemplates,
  ids: readonly number[],
  firstEnd: number | undefined,
): number[][] {
  const parts = templateFor(templates, firstEnd === undefined ? 1 : 2);
  const before = parts.findIndex(({ text }) => text === 0);
  const end = ids.length - (parts.length - 1 - parts.findLastIndex((part) => !isSpecial(part)));
  if (firstEnd === undefined) return [ids.slice(before, end)];
  const between = parts.findIndex(({ text }) => text === 1) - before - 1;
  return [ids.slice(before, firstEnd), ids.slice(firstEnd + between, end)];
}

/** Cuts texts so that they fit `maxLength` with their special tokens, like `truncation='longest_first'`. */
export function truncateTexts(
  templates: TextTemplates,
  texts: readonly number[][],
  maxLength: number,
  cutsStart: boolean,
): number[][] {
  const room = Math.max(0, maxLength - templateFor(templates, texts.length).filter(isSpecial).length);
  const [a = 0, b = 0] = texts.map(({ length }) => length);
  // The shorter text keeps up to half of the room. Of two equally long texts, the first counts as the shorter.
  const ofShorter = Math.min(a, b, Math.floor(room / 2));
  const limits = a > b ? [room - ofShorter, ofShorter] : [ofShorter, room - ofShorter];
  return texts.map((ids, at) =>
    cutsStart ? ids.slice(Math.max(0, ids.length - limits[at]!)) : ids.slice(0, limits[at]),
  );
}
