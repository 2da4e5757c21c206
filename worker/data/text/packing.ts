/** Where each sequence lies among the tokens of a corpus. */
export interface SequenceIndex {
  /** The offset after each sequence's last token. */
  ends: Float64Array;
  /** Within each sequence, the index of the first token that is predicted, or 0 if there is none. */
  firstLabels: Uint32Array;
}

/** Kinds of sequence. Only `text` may be split across samples. `rejected` is the worse answer of a preference pair. */
export const sequenceKinds = { text: 0, answers: 1, rejected: 2 };

/** A row is usually one sequence. A chat may become several sequences, and a row that is not trained has none. */
export interface CorpusIndex extends SequenceIndex {
  /** The row of each sequence, in ascending order. */
  rows: Uint32Array;
  /** One of {@link sequenceKinds} for each sequence. */
  kinds: Uint32Array;
}

export interface PackingRequest {
  sequenceLength: number;
  /** The most sequences, or parts of sequences, in a sample. 1 turns packing off. Default: no limit. */
  maxDocuments?: number | undefined;
  /** Whether an overlong sequence is split across samples. Otherwise it is truncated. */
  splits: (sequence: number) => boolean;
  /** Selects sequences by index. */
  includes: (sequence: number) => boolean;
}

export interface SequenceCounts {
  /** Sequences that keep all their tokens. Long plain text counts too, although it continues in other samples. */
  kept: number;
  /** Sequences that lose their end. */
  cut: number;
  /** Sequences that are left out, because none of their labels fits into a sample. */
  dropped: number;
  /** The sequence length at which no row is cut. */
  longest: number;
  /** Positions of all samples that are not padding. */
  positions: number;
}

/** Assigns pieces (sequences or parts of them) to samples. A piece of n + 1 tokens fills n positions of a sample. */
export interface PackingPlan extends SequenceCounts {
  /** Each piece's token offset, and its length in positions. The pieces of one sample are listed consecutively. */
  starts: Float64Array;
  lengths: Uint32Array;
  /** The index after each sample's last piece. */
  sampleEnds: Uint32Array;
}

const shared = (length: number, bytes: number) => new SharedArrayBuffer(length * bytes);

/** Assigns rows to samples. The result is in shared memory, and the same on every rank. */
export function planPacking(rows: SequenceIndex, request: PackingRequest): PackingPlan {
  const { sequenceLength, maxDocuments = Infinity } = request;
  const { counts, starts, lengths } = piecesOf(rows, request);
  const count = lengths.length;
  const sampleOf = maxDocuments === 1 ? lengths.map((_, at) => at) : fillBins(lengths, sequenceLength, maxDocuments);
  const numSamples = binCount(sampleOf);
  const plan = {
    ...counts,
    starts: new Float64Array(shared(count, 8)),
    lengths: new Uint32Array(shared(count, 4)),
    sampleEnds: new Uint32Array(shared(numSamples, 4)),
  };
  sortedBy(sampleOf, numSamples).forEach((piece, at) => {
    plan.starts[at] = starts[piece]!;
    plan.lengths[at] = lengths[piece]!;
    plan.sampleEnds[sampleOf[piece]!] = at + 1;
  });
  return plan;
}

/** Above this `maxDocuments`, the workspace of cuDNN's packed attention costs more than a mask. */
const maxUsefulLimit = 16;
/** A padding share up to this value is accepted. */
const maxPadding = 0.03;
/** A sequence length must yield this many samples. Fewer would give too few steps, and their padding costs little. */
const minSamples = 100;

/** Picks 1 to 4 times the requested length: the shortest that meets `maxPadding`, or else the one that pads least. */
export function chooseSequenceLength(rows: SequenceIndex, request: PackingRequest, maxLength: number): number {
  let best = { sequenceLength: request.sequenceLength, padding: 1 };
  for (const factor of [1, 2, 3, 4]) {
    const sequenceLength = Math.min(maxLength, factor * request.sequenceLength);
    const { counts, lengths } = piecesOf(rows, { ...request, sequenceLength });
    const samples = binCount(fillBins(lengths, sequenceLength, Infinity));
    if (samples < minSamples) break;
    const padding = 1 - counts.positions / (samples * sequenceLength);
    if (padding < best.padding) best = { sequenceLength, padding };
    if (padding <= maxPadding || sequenceLength === maxLength) break;
  }
  return best.sequenceLength;
}

/**
 * The smallest `maxDocuments` that meets `maxPadding` or adds no padding, or undefined above `maxUsefulLimit`. Smaller
 * is better, because the time and memory of packed attention on a GPU grow with `maxDocuments`.
 */
export function chooseMaxDocuments(rows: SequenceIndex, request: PackingRequest): number | undefined {
  const { counts, lengths } = piecesOf(rows, request);
  const samplesWith = (limit: number) => binCount(fillBins(lengths, request.sequenceLength, limit));
  const allowed = Math.max(1, samplesWith(Infinity), counts.positions / request.sequenceLength / (1 - maxPadding));
  for (let limit = Math.max(2, Math.ceil(lengths.length / allowed)); limit <= maxUsefulLimit; limit++)
    if (samplesWith(limit) <= allowed) return limit;
  return undefined;
}

export interface PairPlan extends PackingPlan {
  /** The positions of each sample's chosen answer, which comes first. */
  chosenLengths: Uint32Array;
  /** The most pieces in a sample. */
  maxDocuments: number;
}

/**
 * Like {@link planPacking} for preference pairs. A sample holds the sequences of one row, and the counts refer to rows.
 * If a pair is too long, its longer answer is cut first.
 */
export function planPairs(
  { ends, firstLabels, rows, kinds }: CorpusIndex,
  { sequenceLength, includes }: Pick<PackingRequest, 'sequenceLength' | 'includes'>,
): PairPlan {
  const counts = { kept: 0, cut: 0, dropped: 0, longest: 0, positions: 0, maxDocuments: 2 };
  const starts = new Float64Array(shared(ends.length, 8));
  const integers = () => new Uint32Array(shared(ends.length, 4));
  const lengths = integers();
  const sampleEnds = integers();
  const chosenLengths = integers();
  const lengthOf = (at: number) => ends[at]! - (ends[at - 1] ?? 0) - 1;
  const sum = (values: readonly number[]) => values.reduce((total, each) => total + each, 0);
  let samples = 0;
  let pieces = 0;
  for (let first = 0, end = 0; first < ends.length; first = end) {
    const answers: [number[], number[]] = [[], []];
    for (; rows[end] === rows[first]; end++) answers[Number(kinds[end] === sequenceKinds.rejected)]!.push(end);
    if (!includes(first)) continue;
    const whole = answers.map((answer) => sum(answer.map(lengthOf)));
    counts.longest = Math.max(counts.longest, sum(whole));
    const fitting = answers.map((answer, side) => {
      let room = Math.max(Math.floor(sequenceLength / 2), sequenceLength - whole[1 - side]!);
      return answer.flatMap((at) => {
        const length = Math.min(room, lengthOf(at));
        room -= length;
        return firstLabels[at]! > length ? [] : { start: ends[at - 1] ?? 0, length };
      });
    });
    const used = fitting.map((answer) => sum(answer.map(({ length }) => length)));
    if (used.includes(0)) {
      counts.dropped++;
      continue;
    }
    counts[sum(used) < sum(whole) ? 'cut' : 'kept']++;
    counts.positions += sum(used);
    counts.maxDocuments = Math.max(counts.maxDocuments, fitting.flat().length);
    for (const { start, length } of fitting.flat()) [starts[pieces], lengths[pieces++]] = [start, length];
    [chosenLengths[samples], sampleEnds[samples++]] = [used[0]!, pieces];
  }
  return { ...counts, starts, lengths, sampleEnds: sampleEnds.subarray(0, samples), chosenLengths };
}

function piecesOf(rows: SequenceIndex, request: PackingRequest) {
  let count = 0;
  const counts = forEachPiece(rows, request, () => count++);
  const starts = new Float64Array(count);
  const lengths = new Uint32Array(count);
  count = 0;
  forEachPiece(rows, request, (start, length) => {
    starts[count] = start;
    lengths[count++] = length;
  });
  return { counts, starts, lengths };
}

function forEachPiece(
  { ends, firstLabels }: SequenceIndex,
  { sequenceLength, splits, includes }: PackingRequest,
  visit: (start: number, length: number) => void,
): SequenceCounts {
  const counts = { kept: 0, cut: 0, dropped: 0, longest: 0, positions: 0 };
  ends.forEach((end, row) => {
    if (!includes(row)) return;
    const start = ends[row - 1] ?? 0;
    const length = end - start - 1;
    counts.longest = Math.max(counts.longest, length);
    if (firstLabels[row] === 0 || firstLabels[row]! > sequenceLength) return void counts.dropped++;
    const used = splits(row) ? length : Math.min(length, sequenceLength);
    counts[used < length ? 'cut' : 'kept']++;
    counts.positions += used;
    for (let at = 0; at < used; at += sequenceLength) visit(start + at, Math.min(sequenceLength, used - at));
  });
  return counts;
}

const binCount = (binOf: Uint32Array) => binOf.reduce((most, bin) => Math.max(most, bin + 1), 0);

/**
 * Returns the bin of each item. Fills one bin at a time, with the longest item that still fits.
 *
 * That rule alone would leave the shortest items for the last bins, which would reach `maxItems` while nearly empty. A
 * bin therefore takes very short items first, except as its first and its last item.
 */
function fillBins(lengths: Uint32Array, capacity: number, maxItems: number): Uint32Array {
  const binOf = new Uint32Array(lengths.length);
  const order = sortedBy(lengths, capacity + 1);
  /** For each length, how many items are left, and where those items end in `order`. */
  const left = new Uint32Array(capacity + 1);
  const ends = new Uint32Array(capacity + 1);
  order.forEach((item, at) => {
    left[lengths[item]!]!++;
    ends[lengths[item]!] = at + 1;
  });
  const isLeft = Uint8Array.from(left, (count) => Number(count > 0));
  for (let bin = 0, shortest = isLeft.indexOf(1); shortest >= 0; bin++) {
    for (let items = 0, room = capacity; items < maxItems && shortest >= 0 && shortest <= room; items++) {
      const spreads = items > 0 && items < maxItems - 1 && shortest * maxItems < capacity && 2 * shortest <= room;
      const length = spreads ? shortest : isLeft.lastIndexOf(1, room);
      binOf[order[ends[length]! - left[length]!--]!] = bin;
      room -= length;
      if (left[length] === 0) isLeft[length] = 0;
      shortest = isLeft.indexOf(1, shortest);
    }
  }
  return binOf;
}

/** Indices in the order of their keys, which are below `limit`. A stable counting sort. */
function sortedBy(keys: Uint32Array, limit: number): Uint32Array {
  const next = new Uint32Array(limit + 1);
  for (const key of keys) next[key + 1]!++;
  for (let key = 1; key < limit; key++) next[key]! += next[key - 1]!;
  const order = new Uint32Array(keys.length);
  keys.forEach((key, at) => (order[next[key]!++] = at));
  return order;
}
