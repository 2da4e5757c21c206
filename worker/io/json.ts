import { quotation } from '@hayate/crds/quotation.ts';

/** Enough for a safetensors header with 50,000 tensors. */
const defaultMaxValues = 500_000;
/** Deeper nesting is rejected, because it could overflow the stack of code that visits the values recursively. */
const maxDepth = 256;

/**
 * `JSON.parse` for an untrusted file, with limits on the number of values and on nesting. A size limit would not be
 * enough: the three bytes `{},` become a 64-byte object, and a validation error for that object is larger still.
 * @throws RangeError if the text exceeds a limit, or SyntaxError if the text is not JSON
 */
export function parseBoundedJson(text: string, maxValues = defaultMaxValues): unknown {
  let values = 0;
  let depth = 0;
  for (let at = 0; at < text.length; at++) {
    const character = text[at];
    if (character === '"') at = endOfString(text, at);
    else if (character === ']' || character === '}') depth--;
    else if (character === ',' || character === '[' || character === '{') {
      if (++values > maxValues) throw new RangeError(`its JSON has more than ${maxValues} values`);
      if (character !== ',' && ++depth > maxDepth) throw new RangeError(`its JSON has more than ${maxDepth} levels`);
    }
  }
  try {
    return JSON.parse(text);
  } catch (cause) {
    // V8 quotes the text around an unexpected token. Its other messages give a position instead.
    const { message } = cause as SyntaxError;
    if (!message.endsWith('is not valid JSON')) throw cause;
    throw new SyntaxError(`its JSON has an unexpected token${quotation(message)}`, { cause });
  }
}

/** Returns the index of the closing quote of the JSON string that opens at `start`. */
export function endOfString(text: string, start: number): number {
  for (let end = text.indexOf('"', start + 1); end >= 0; end = text.indexOf('"', end + 1)) {
    let backslashes = 0;
    while (text[end - 1 - backslashes] === '\\') backslashes++;
    if (backslashes % 2 === 0) return end;
  }
  return text.length;
}
