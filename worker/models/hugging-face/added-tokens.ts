import { ChatTemplate } from '../../data/chat/chat-template.ts';
import { sourceOf } from '../../data/tokenizer/tokenizer.ts';
import type { TokenizerJson } from '../../data/tokenizer/tokenizer-config.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';

/*
 * The parameter `addedTokens` lists the tokens whose rows are trained. A word that is already one token is not added
 * to the tokenizer, because an added token matches inside longer words: `harm` would split "pharmacy" in three. Only
 * the markers of the chat template become special, because decoding drops special tokens.
 */

export interface AddedTokensPlan {
  /** The id of each distinct listed token. Two spellings of a word can have the same id. */
  ids: number[];
  /** The entries to append to the tokenizer's added tokens. */
  additions: TokenizerJson['added_tokens'];
}

/**
 * Finds an id for each of `tokens`, and decides which of them become added tokens of the tokenizer.
 * @param tokenizer the tokenizer of a pretrained model, before any token is added
 * @param chatTemplate the source of the template that the job uses
 */
export function planAddedTokens(
  tokens: readonly string[],
  tokenizer: Tokenizer,
  chatTemplate: string | undefined,
): AddedTokensPlan {
  const { added, config, vocabulary, unknownId, normalize } = sourceOf(tokenizer)!;
  const alreadyAdded = new Set(added.values());
  const markers = chatTemplate === undefined ? [] : markersOf(chatTemplate, [...alreadyAdded, ...tokens], tokenizer);
  const idOfWord = (word: string) => {
    const [id, ...rest] = tokenizer.encode(word, { addSpecialTokens: false });
    return rest.length === 0 && id !== unknownId ? id : undefined;
  };

  const additions: AddedTokensPlan['additions'] = [];
  /** The ids of the tokens that are added, by the text that the tokenizer searches for. */
  const newIds = new Map<string, number>();
  let nextId = tokenizer.vocabSize;
  const ids = [...new Set(tokens)].map((content) => {
    if (alreadyAdded.has(content)) return vocabulary.get(content)!;
    const special = markers.includes(content);
    // A decoder's token is not normalized, because Llama 2's normalizer would make the token match only after a space.
    // White space is not normalized, because BERT's normalizer would make `\n` match every space.
    const normalized = config!.isEncoder && !special && normalize(content).trim() !== '';
    const searchedText = normalized ? normalize(content) : content;
    const entry = [content, searchedText].find((text) => vocabulary.has(text));
    const entryId = entry === undefined ? undefined : vocabulary.get(entry);
    // An entry in brackets, such as BERT's `[unused1]`, is meant to be written in texts. If the tokenizer would split
    // such an entry, the entry is added with the id that it already has. Any other entry, such as `##ing`, is only a
    // piece of a word.
    const pieceId = /^(\[.+\]|<.+>)$/.test(searchedText) ? undefined : entryId;
    const knownId = special ? undefined : (idOfWord(content) ?? pieceId ?? newIds.get(searchedText));
    if (knownId !== undefined) return knownId;

    const id = entryId ?? nextId++;
    newIds.set(searchedText, id);
    // transformers gives an added token the id of an entry only if both are spelled alike.
    additions.push({ id, content: entry ?? content, special, normalized });
    return id;
  });
  return { ids, additions };
}

/** Returns those of `tokens` that end an assistant's turn, or that occur in the template and have the form `<|…|>`. */
function markersOf(chatTemplate: string, tokens: readonly string[], tokenizer: Tokenizer): string[] {
  const delimited = tokens.filter((token) => /^<\|.+\|>$/.test(token) && chatTemplate.includes(token));
  try {
    return [...delimited, ...new ChatTemplate(chatTemplate, tokenizer).endsOfTurnsAmong(tokens)];
  } catch {
    // Ignore the error here. It is reported later, when the template is applied to a row of the data.
    return delimited;
  }
}
