import type { Tokenizer } from '../../program/tokenizer.ts';
import { sumOf } from '../results/outcomes.ts';
import type { RowTexts, ScoredRow } from '../results/row-result.ts';
import { type Corpus, readTokens } from './corpus.ts';
import { idOf, labelBit } from './encode.ts';
import { type PackingPlan, sequenceKinds } from './packing.ts';

/* Tells which rows of a corpus a sample holds, for the results of a validation. See data/results. */

interface RowSource {
  tokenizer: Tokenizer;
  /** The names of the corpus's files. */
  files?: readonly string[];
}

export function rowAt(corpus: Corpus, { files = [] }: RowSource, row: number): Pick<ScoredRow, 'index' | 'place'> {
  const line = corpus.lines[row]!;
  const file = files[corpus.fileIndices[row]!] ?? '';
  return { index: row, place: { file, row: corpus.rowsInFile[row]!, ...(line > 0 && { line }) } };
}

/** A longer text loses its middle, because a chat has its question and its answer at the end. */
const shownTokens = { start: 100, end: 300 };

export function textOf(tokenizer: Tokenizer, tokens: readonly number[] | Uint32Array): string {
  const decode = (part: typeof tokens) => tokenizer.decode(Array.from(part, idOf));
  if (tokens.length <= shownTokens.start + shownTokens.end) return decode(tokens);
  return `${decode(tokens.slice(0, shownTokens.start))} […] ${decode(tokens.slice(-shownTokens.end))}`;
}

export function pairTexts(tokenizer: Tokenizer, chosen: readonly number[], rejected: readonly number[]): RowTexts {
  const differing = chosen.findIndex((id, at) => id !== rejected[at]);
  const shared = differing < 0 ? chosen.length : differing;
  return {
    ...(shared > 0 && { 'Shared start': textOf(tokenizer, chosen.slice(0, shared)) }),
    Chosen: textOf(tokenizer, chosen.slice(shared)),
    Rejected: textOf(tokenizer, rejected.slice(shared)),
  };
}

/** Returns the sequence that has the token at `offset`. */
function sequenceAt({ ends }: Corpus, offset: number): number {
  let low = 0;
  let high = ends.length - 1;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (ends[middle]! > offset) high = middle;
    else low = middle + 1;
  }
  return low;
}

const startOf = ({ ends }: Corpus, sequence: number) => ends[sequence - 1] ?? 0;
const tokensOf = (corpus: Corpus, sequence: number) =>
  readTokens(corpus, startOf(corpus, sequence), corpus.ends[sequence]!);

/** The sequences of the row to which `sequence` belongs. */
function sequencesOfRow({ rows }: Corpus, sequence: number): number[] {
  let first = sequence;
  while (rows[first - 1] === rows[sequence]) first--;
  const all: number[] = [];
  for (let at = first; rows[at] === rows[sequence]; at++) all.push(at);
  return all;
}

/** @param losses the cross entropy at each position of the sample, which is 0 where there is no label */
export function tokenRows(
  corpus: Corpus,
  source: RowSource,
  { starts, lengths, sampleEnds }: PackingPlan,
  sample: number,
  losses: Float32Array,
): ScoredRow[] {
  const rows: ScoredRow[] = [];
  for (let piece = sampleEnds[sample - 1] ?? 0, at = 0; piece < sampleEnds[sample]!; at += lengths[piece++]!) {
    const start = starts[piece]!;
    const length = lengths[piece]!;
    const tokens = readTokens(corpus, start + 1, start + length + 1).filter((token) => token >= labelBit).length;
    if (tokens === 0) continue;
    const sequence = sequenceAt(corpus, start);
    const ofRow = sequencesOfRow(corpus, sequence);
    // The last sequence of a chat has all its turns.
    const readTexts = () => ({ Text: textOf(source.tokenizer, tokensOf(corpus, ofRow.at(-1)!)) });
    rows.push({
      ...rowAt(corpus, source, corpus.rows[sequence]!),
      outcome: { kind: 'tokens', tokens, loss: sumOf(losses.subarray(at, at + length)) / tokens },
      isPart: ofRow.length > 1 || length < corpus.ends[sequence]! - startOf(corpus, sequence) - 1,
      readTexts: start === startOf(corpus, sequence) ? readTexts : undefined,
    });
  }
  return rows;
}

/** Describes the preference pair that `sample` holds. */
export function pairRow(
  corpus: Corpus,
  source: RowSource,
  { starts, sampleEnds }: PackingPlan,
  sample: number,
): Omit<ScoredRow, 'outcome'> {
  const first = sequenceAt(corpus, starts[sampleEnds[sample - 1] ?? 0]!);
  const readTexts = () => {
    const ofRow = sequencesOfRow(corpus, first);
    const chosen = ofRow.findLast((at) => corpus.kinds[at] !== sequenceKinds.rejected)!;
    const idsOf = (sequence: number) => Array.from(tokensOf(corpus, sequence), idOf);
    return pairTexts(source.tokenizer, idsOf(chosen), idsOf(ofRow.at(-1)!));
  };
  return { ...rowAt(corpus, source, corpus.rows[first]!), readTexts };
}
