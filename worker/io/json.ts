/** Enough for a safetensors header with 50,000 tensors. */
const defaultMaxValues = 500_000;
/** More deeply nested values would overflow the stack of any recursive code that visits them. */
const maxDepth = 256;

/**
 * `JSON.parse` for an untrusted file. A limit on bytes is not enough: the three bytes `{},` become an object of 64
 * bytes, and a schema's error about that object is larger still.
 * @throws RangeError if the text has more than `maxValues` values or is nested too deeply, and else SyntaxError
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
  return JSON.parse(text);
}

/** The index of the quote that closes the string at `start`. */
export function endOfString(text: string, start: number): number {
  for (let end = text.indexOf('"', start + 1); end >= 0; end = text.indexOf('"', end + 1)) {
    let backslashes = 0;
    while (text[end - 1 - backslashes] === '\\') backslashes++;
    if (backslashes % 2 === 0) return end;
  }
  return text.length;
}
