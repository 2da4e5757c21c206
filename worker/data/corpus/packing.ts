export interface SequenceIndex {
  /** For each sequence, its end offset (exclusive) in the corpus's array of tokens. */
  ends: Float64Array;
  /** For each sequence, the index of its first token that counts toward the loss, or 0 if no token counts. */
  firstLabels: Uint32Array;
}

/** Kinds of sequence. Only `text` may be split across samples. `rejected` is the worse answer of a preference pair. */
export const sequenceKinds = { text: 0, answers: 1, rejected: 2 };

/** Maps sequences to dataset rows. A row usually yields one sequence. A chat may yield several sequences. */
export interface CorpusIndex extends SequenceIndex {
  /** The row of each sequence, in ascending order. */
  rows: Uint32Array;
  /** One of {@link sequenceKinds} for each sequence. */
  kinds: Uint32Array;
  /** The most tokens that the model takes in one sequence. A sample with a pair may be longer. Default: no limit. */
  contextLength?: number | undefined;
}

/** The needed length of a pair with a side that exceeds the model's context. No sample is as long. */
export const neverFits = 2 ** 32 - 1;

export interface PackingRequest {
  sequenceLength: number;
  /** The maximum number of sequences, or parts of sequences, per sample. 1 turns packing off. Default: no limit. */
  maxDocuments?: number | undefined;
  /** Whether an overlong sequence is split across samples. Otherwise it is truncated. */
  splits: (sequence: number) => boolean;
  /** Whether a sequence is dropped, because its row must not be truncated and is too long. Default: none is. */
  drops?: (sequence: number) => boolean;
  /** Whether to use the sequence with this index. */
  includes: (sequence: number) => boolean;
}

export interface SequenceCounts {
  /** The number of sequences that keep all their tokens, including texts that are split across samples. */
  kept: number;
  /** The number of sequences that are truncated. */
  cut: number;
  /** The number of sequences that are dropped: by `drops`, or as truncation would leave no token for the loss. */
  dropped: number;
  /** The length of the longest sequence. With this `sequenceLength`, nothing would be truncated. */
  longest: number;
  /** The total number of token positions in all samples, excluding padding. */
  positions: number;
}

/**
 * Assigns pieces to samples. A piece is a sequence or a part of a sequence. A piece of n + 1 tokens fills n positions
 * of a sample, because its last token is only a label.
 */
export interface PackingPlan extends SequenceCounts {
  /** The corpus offset and the length of each piece. The pieces of one sample are listed consecutively. */
  starts: Float64Array;
  lengths: Uint32Array;
  /** For each sample, the end index (exclusive) of its pieces in `starts` and `lengths`. */
  sampleEnds: Uint32Array;
}

const shared = (length: number, bytes: number) => new SharedArrayBuffer(length * bytes);

/** Assigns sequences to samples. The plan is in shared memory, and every rank computes the same plan. */
export function planPacking(rows: SequenceIndex, request: PackingRequest): PackingPlan {
  const { sequenceLength, maxDocuments = Infinity } = request;
  const { counts, starts, lengths } = piecesOf(rows, request);
  const { order, sampleEnds } = packRows(lengths, sequenceLength, maxDocuments);
  const plan = {
    ...counts,
    starts: new Float64Array(shared(order.length, 8)),
    lengths: new Uint32Array(shared(order.length, 4)),
    sampleEnds,
  };
  order.forEach((piece, at) => {
    plan.starts[at] = starts[piece]!;
    plan.lengths[at] = lengths[piece]!;
  });
  return plan;
}

/** Packs rows that have the given lengths. `order` lists the rows' indices by sample. Both arrays are shared. */
export function packRows(lengths: Uint32Array, sequenceLength: number, maxRows: number) {
  const sampleOf = maxRows === 1 ? lengths.map((_, at) => at) : fillBins(lengths, sequenceLength, maxRows);
  const numSamples = binCount(sampleOf);
  const order = new Uint32Array(shared(lengths.length, 4));
  const sampleEnds = new Uint32Array(shared(numSamples, 4));
  order.set(sortedBy(sampleOf, numSamples));
  order.forEach((row, at) => (sampleEnds[sampleOf[row]!] = at + 1));
  return { order, sampleEnds };
}

/** The number of samples that {@link packRows} gives without a limit on their rows. */
export function countBins(lengths: Uint32Array, sequenceLength: number): number {
  return binCount(fillBins(lengths, sequenceLength, Infinity));
}

/** If a sample has more documents than this, cuDNN's packed attention needs more memory than an attention mask. */
export const maxUsefulDocuments = 16;
/** The largest acceptable fraction of padding in the samples. */
const maxPadding = 0.03;
/** A sequence length must yield at least this many samples. Otherwise training would have too few steps. */
const minSamples = 100;

/**
 * Chooses a sequence length that needs little padding. Tries 1, 2, 3 and 4 times the requested length, and stops once
 * the fraction of padding is at most `maxPadding`. Returns the length that had the least padding.
 */
export function chooseSequenceLength(rows: SequenceIndex, request: PackingRequest, maxLength: number): number {
  let best = { sequenceLength: request.sequenceLength, padding: 1 };
  for (const factor of [1, 2, 3, 4]) {
    const sequenceLength = Math.min(maxLength, factor * request.sequenceLength);
    const { counts, lengths } = piecesOf(rows, { ...request, sequenceLength });
    const samples = countBins(lengths, sequenceLength);
    if (samples < minSamples) break;
    const padding = 1 - counts.positions / (samples * sequenceLength);
    if (padding < best.padding) best = { sequenceLength, padding };
    if (padding <= maxPadding || sequenceLength === maxLength) break;
  }
  return best.sequenceLength;
}

/**
 * Chooses a small `maxDocuments`, because a higher limit makes packed attention on a GPU more expensive. A limit is
 * acceptable if the fraction of padding is at most `maxPadding`, or if the limit adds no padding. Returns the smallest
 * acceptable limit, or undefined if that limit exceeds `maxUsefulDocuments`.
 */
export function chooseMaxDocuments(rows: SequenceIndex, request: PackingRequest): number | undefined {
  const { counts, lengths } = piecesOf(rows, request);
  const samplesWith = (limit: number) => binCount(fillBins(lengths, request.sequenceLength, limit));
  const allowed = Math.max(1, samplesWith(Infinity), counts.positions / request.sequenceLength / (1 - maxPadding));
  for (let limit = Math.max(2, Math.ceil(lengths.length / allowed)); limit <= maxUsefulDocuments; limit++)
    if (samplesWith(limit) <= allowed) return limit;
  return undefined;
}

/** The number of samples that {@link planPacking} would give. */
export function countSamples(rows: SequenceIndex, request: PackingRequest): number {
  const { sequenceLength, maxDocuments = Infinity } = request;
  return binCount(fillBins(piecesOf(rows, request).lengths, sequenceLength, maxDocuments));
}

/**
 * Returns the `sequenceLength` that each row needs to stay whole: that of its longest sequence, or for a preference
 * pair that of all its sequences. Plain text needs 0, because it is split over several samples.
 */
export function neededLengths(
  corpus: CorpusIndex & { numRows: number; isScored: boolean },
  arePairs: boolean,
): Uint32Array {
  const { ends, rows, kinds, firstLabels, isScored, contextLength = Infinity } = corpus;
  const needed = new Uint32Array(shared(corpus.numRows, 4));
  ends.forEach((end, at) => {
    if (kinds[at] === sequenceKinds.text) return;
    const length = end - (ends[at - 1] ?? 0) - 1;
    const row = rows[at]!;
    // A scored pair is one sequence, whose first label marks the start of the rejected side.
    const sideLength = isScored ? Math.max(firstLabels[at]!, length - firstLabels[at]!) : length;
    if (!arePairs) needed[row] = Math.max(needed[row]!, length);
    else needed[row] = sideLength > contextLength ? neverFits : Math.min(neverFits, needed[row]! + length);
  });
  return needed;
}

export interface PairPlan extends PackingPlan {
  /** The length of each sample's chosen answer. The chosen answer comes before the rejected answer. */
  chosenLengths: Uint32Array;
  maxDocuments: number;
}

/**
 * Like {@link planPacking}, but for preference pairs. Each sample holds one pair, and `kept`, `cut` and `dropped` count
 * pairs instead of sequences. If a pair is too long, its longer answer is truncated first.
 */
export function planPairs(
  { ends, firstLabels, rows, kinds, contextLength = Infinity }: CorpusIndex,
  { sequenceLength, includes, drops }: Pick<PackingRequest, 'sequenceLength' | 'includes' | 'drops'>,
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
        const length = Math.min(room, lengthOf(at), contextLength);
        room -= length;
        return firstLabels[at]! > length ? [] : { start: ends[at - 1] ?? 0, length };
      });
    });
    const used = fitting.map((answer) => sum(answer.map(({ length }) => length)));
    if (used.includes(0) || drops?.(first)) {
      counts.dropped++;
      continue;
    }
    counts[sum(used) < sum(whole) ? 'cut' : 'kept']++;
    counts.positions += sum(used);
    counts.maxDocuments = Math.max(counts.maxDocuments, fitting.flat().length);
    for (const { start, length } of fitting.flat()) {
      starts[pieces] = start;
      lengths[pieces] = length;
      pieces++;
    }
    chosenLengths[samples] = used[0]!;
    sampleEnds[samples] = pieces;
    samples++;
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
  { sequenceLength, splits, includes, drops }: PackingRequest,
  visit: (start: number, length: number) => void,
): SequenceCounts {
  const counts = { kept: 0, cut: 0, dropped: 0, longest: 0, positions: 0 };
  ends.forEach((end, row) => {
    if (!includes(row)) return;
    const start = ends[row - 1] ?? 0;
    const length = end - start - 1;
    counts.longest = Math.max(counts.longest, length);
    if (firstLabels[row] === 0 || firstLabels[row]! > sequenceLength || drops?.(row)) return void counts.dropped++;
    const used = splits(row) ? length : Math.min(length, sequenceLength);
    counts[used < length ? 'cut' : 'kept']++;
    counts.positions += used;
    for (let at = 0; at < used; at += sequenceLength) visit(start + at, Math.min(sequenceLength, used - at));
  });
  return counts;
}

const binCount = (binOf: Uint32Array) => binOf.reduce((most, bin) => Math.max(most, bin + 1), 0);

/**
 * Packs items into bins, and returns the bin of each item. Bins are filled one at a time.
 *
 * Each bin starts with the longest item that fits, continues with very short items, and ends with the longest item that
 * still fits. This uses up the short items early. Otherwise the last bins would reach `maxItems` while nearly empty.
 */
function fillBins(lengths: Uint32Array, capacity: number, maxItems: number): Uint32Array {
  const binOf = new Uint32Array(lengths.length);
  const order = sortedBy(lengths, capacity + 1);
  /** `left[n]` counts the unassigned items of length n. `ends[n]` is the end index of these items in `order`. */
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

/** Returns the indices of `keys`, sorted by key with a stable counting sort. All keys must be below `limit`. */
function sortedBy(keys: Uint32Array, limit: number): Uint32Array {
  const next = new Uint32Array(limit + 1);
  for (const key of keys) next[key + 1]!++;
  for (let key = 1; key < limit; key++) next[key]! += next[key - 1]!;
  const order = new Uint32Array(keys.length);
  keys.forEach((key, at) => (order[next[key]!++] = at));
  return order;
}
