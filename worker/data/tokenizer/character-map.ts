/** A letter with its marks, or any other character. */
const cluster = /\r\n|\P{Cc}[\p{Grapheme_Extend}\p{Mc}\u200d]*|./gsu;
/** The Python library looks up a longer cluster one character at a time. */
const maxClusterBytes = 5;
/** Keeps a crafted map from inflating a text. The longest replacement of NFKC has 33 bytes. */
const maxReplacementBytes = 64;

/**
 * Returns SentencePiece's normalizer for a `precompiled_charsmap`. `@huggingface/tokenizers` applies NFKC instead,
 * which gives other tokens than transformers for half-width katakana, and for decomposed Korean and Vietnamese.
 *
 * The map is the size of a trie in bytes, the trie as a double array in the layout of Darts-clone, and then the
 * replacements, each of which ends with a zero byte.
 */
export function characterMap(base64: string): (text: string) => string {
  const map = Buffer.from(base64, 'base64');
  const trieBytes = map.readUInt32LE(0);
  const trie = Uint32Array.from({ length: Math.min(trieBytes, map.length) / 4 }, (_, at) =>
    map.readUInt32LE(4 + 4 * at),
  );
  const replacements = map.subarray(4 + trieBytes);
  const offsetAt = (node: number) => (trie[node]! >>> 10) << (trie[node]! & 0x200 ? 8 : 0);

  /** Returns the replacement of the shortest prefix that the trie has. */
  const lookUp = (text: string) => {
    let children = offsetAt(0);
    for (const byte of Buffer.from(text)) {
      const node = children ^ byte;
      if (byte === 0 || (trie[node]! & 0x800000ff) !== byte) return undefined;
      children = node ^ offsetAt(node);
      if ((trie[node]! & 0x100) === 0) continue;
      const start = trie[children]! & 0x7fffffff;
      return replacements.toString(
        'utf8',
        start,
        Math.min(replacements.indexOf(0, start), start + maxReplacementBytes),
      );
    }
    return undefined;
  };
  const known = new Map<string, string>();
  const ofCharacter = (character: string) =>
    known.get(character) ?? known.set(character, lookUp(character) ?? character).get(character)!;
  const ofCluster = (text: string) => {
    if (text.length === 1) return ofCharacter(text);
    const whole = Buffer.byteLength(text) <= maxClusterBytes ? lookUp(text) : undefined;
    return whole ?? Array.from(text, ofCharacter).join('');
  };
  return (text) => text.replaceAll(cluster, ofCluster);
}
