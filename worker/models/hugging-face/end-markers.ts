import { leadingMarker } from '../../data/chat/chat-dialect.ts';
import { ChatTemplate } from '../../data/chat/chat-template.ts';
import type { Tokenizer } from '../../program/tokenizer.ts';

/**
 * Adapts the chat template of another model to a tokenizer. If the template ends every answer with a marker that the
 * tokenizer splits into several tokens, the model would learn to write the marker as text, and would not stop there. So
 * EOS replaces such a marker throughout the template's source. The text of the data is never changed.
 *
 * A marker is kept if the tokenizer has no EOS token, or if the source builds the marker from parts.
 * @returns the template's new source, and the markers that the tokenizer lacks, whether or not they were replaced
 */
export function replaceEndMarkers(
  source: string,
  tokenizer: Tokenizer,
): Required<Pick<Tokenizer, 'chatTemplate' | 'missingEndMarkers'>> {
  const isToken = (text: string) =>
    tokenizer.encode(text, { addSpecialTokens: false }).some((id) => tokenizer.decode([id]).includes(text));
  const eos = tokenizer.eosTokenId === undefined ? '' : tokenizer.decode([tokenizer.eosTokenId]).trim();
  const hasEos = eos !== '' && isToken(eos);
  const markers = textsAfterAnswers(source, tokenizer).map((text) => leadingMarker.exec(text)?.[0]);
  let chatTemplate = source;
  const missingEndMarkers = [];
  for (const marker of new Set(markers)) {
    if (marker === undefined || isToken(marker)) continue;
    const changed = chatTemplate.replaceAll(marker, () => eos);
    const textAfterChange = textsAfterAnswers(changed, tokenizer)[markers.indexOf(marker)];
    const isReplaced = hasEos && changed !== chatTemplate && textAfterChange?.startsWith(eos);
    if (isReplaced) chatTemplate = changed;
    missingEndMarkers.push(isReplaced ? { marker, replacement: eos } : { marker });
  }
  return { chatTemplate, missingEndMarkers };
}

function textsAfterAnswers(source: string, tokenizer: Tokenizer): string[] {
  try {
    return new ChatTemplate(source, tokenizer).textsAfterAnswers().map((text) => text.trimStart());
  } catch {
    // Ignore the error here. It is reported later, when the template is applied to a row of the data.
    return [];
  }
}
