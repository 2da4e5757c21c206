/** Where the rows of a corpus are among its tokens. */
export interface RowIndex {
  /** The offset after each row's last token. */
  ends: Float64Array;
  /** Within each row, the index of the first token that is predicted, or 0 if there is none. */
  firstLabels: Uint32Array;
}

export interface PackingRequest {
  sequenceLength: number;
  /** The most rows, or parts of rows, in a sample. 1 pads each row. Default: no limit. */
  maxDocuments?: number | undefined;
  /** Whether a row that is too long continues in other samples, or else is cut. */
  splitsRows: boolean;
  /** Selects rows by index. */
  includes: (row: number) => boolean;
}

export interface RowCounts {
  /** Whole, though perhaps in several samples. */
  kept: number;
  /** Without their end. */
  cut: number;
  /** Without any label that fits. */
  dropped: number;
  /** The sequence length at which no row is cut. */
  longest: number;
  /** Positions of all samples that are not padding. */
  positions: number;
}

/** A piece of n + 1 consecutive tokens takes n positions of a sample, since its last token is only a label. */
export interface PackingPlan extends RowCounts {
  /** The offset of each piece's first token, and its positions. The pieces of a sample are adjacent. */
  starts: Float64Array;
  lengths: Uint32Array;
  /** The index after each sample's last piece. */
  sampleEnds: Uint32Array;
}

const shared = (length: number, bytes: number) => new SharedArrayBuffer(length * bytes);

/** Assigns rows to samples. The result is in shared memory, and the same on every rank. */
export function planPacking(rows: RowIndex, request: PackingRequest): PackingPlan {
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

/** Beyond this, the workspace of cuDNN's packed attention costs more than a mask. */
const maxUsefulLimit = 16;
/** The share of padding that is not worth avoiding. */
const maxPadding = 0.03;
/** With fewer, padding costs only seconds, and longer samples would leave too few steps. */
const minSamples = 100;

/** The shortest of one to four times the request's length that leaves little padding, or else the one with least. */
export function chooseSequenceLength(rows: RowIndex, request: PackingRequest, maxLength: number): number {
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
 * The smallest `maxDocuments` that leaves little padding or adds none, or undefined if the rows are too short for one.
 * The time and memory of packed attention on a GPU grow with it.
 */
export function chooseMaxDocuments(rows: RowIndex, request: PackingRequest): number | undefined {
  const { counts, lengths } = piecesOf(rows, request);
  const samplesWith = (limit: number) => binCount(fillBins(lengths, request.sequenceLength, limit));
  const allowed = Math.max(1, samplesWith(Infinity), counts.positions / request.sequenceLength / (1 - maxPadding));
  for (let limit = Math.max(2, Math.ceil(lengths.length / allowed)); limit <= maxUsefulLimit; limit++)
    if (samplesWith(limit) <= allowed) return limit;
  return undefined;
}

/**
 * Like {@link planPacking} for preference pairs, which are rows 2i and 2i + 1. A sample holds one pair, and `includes`
 * and the counts refer to pairs. If a pair is too long, its longer row is cut first.
 */
export function planPairs(
  { ends, firstLabels }: RowIndex,
  { sequenceLength, includes }: Pick<PackingRequest, 'sequenceLength' | 'includes'>,
): PackingPlan {
  const counts = { kept: 0, cut: 0, dropped: 0, longest: 0, positions: 0 };
  const starts = new Float64Array(shared(ends.length, 8));
  const lengths = new Uint32Array(shared(ends.length, 4));
  let pieces = 0;
  for (let row = 0; row < ends.length; row += 2) {
    if (!includes(row / 2)) continue;
    const [first, second] = [ends[row - 1] ?? 0, ends[row]!];
    const whole = [second - first - 1, ends[row + 1]! - second - 1] as const;
    const used = whole.map((length, at) =>
      Math.min(length, Math.max(Math.floor(sequenceLength / 2), sequenceLength - whole[1 - at]!)),
    );
    const positions = used[0]! + used[1]!;
    counts.longest = Math.max(counts.longest, whole[0] + whole[1]);
    if (used.some((length, at) => firstLabels[row + at]! > length)) {
      counts.dropped++;
      continue;
    }
    counts[positions < whole[0] + whole[1] ? 'cut' : 'kept']++;
    counts.positions += positions;
    starts.set([first, second], pieces);
    lengths.set(used, pieces);
    pieces += 2;
  }
  const sampleEnds = new Uint32Array(shared(pieces / 2, 4));
  for (let sample = 0; sample < sampleEnds.length; sample++) sampleEnds[sample] = 2 * sample + 2;
  return { ...counts, starts, lengths, sampleEnds };
}

function piecesOf(rows: RowIndex, request: PackingRequest) {
  let count = 0;
  const counts = forEachPiece(rows, request, () => count++);
  const [starts, lengths] = [new Float64Array(count), new Uint32Array(count)];
  count = 0;
  forEachPiece(rows, request, (start, length) => {
    starts[count] = start;
    lengths[count++] = length;
  });
  return { counts, starts, lengths };
}

function forEachPiece(
  { ends, firstLabels }: RowIndex,
  { sequenceLength, splitsRows, includes }: PackingRequest,
  visit: (start: number, length: number) => void,
): RowCounts {
  const counts = { kept: 0, cut: 0, dropped: 0, longest: 0, positions: 0 };
  ends.forEach((end, row) => {
    if (!includes(row)) return;
    const start = ends[row - 1] ?? 0;
    const length = end - start - 1;
    counts.longest = Math.max(counts.longest, length);
    if (firstLabels[row] === 0 || firstLabels[row]! > sequenceLength) return void counts.dropped++;
    const used = splitsRows ? length : Math.min(length, sequenceLength);
    counts[used < length ? 'cut' : 'kept']++;
    counts.positions += used;
    for (let at = 0; at < used; at += sequenceLength) visit(start + at, Math.min(sequenceLength, used - at));
  });
  return counts;
}

const binCount = (binOf: Uint32Array) => binOf.reduce((most, bin) => Math.max(most, bin + 1), 0);

/**
 * The bin of each item. Fills one bin after the other with the items that fit best, that is, the longest that fit.
 *
 * That alone would leave the shortest items for the last bins, which reach `maxItems` while they are nearly empty.
 * After its first item, a bin therefore takes such short ones, but keeps its last place for the best fit.
 */
function fillBins(lengths: Uint32Array, capacity: number, maxItems: number): Uint32Array {
  const binOf = new Uint32Array(lengths.length);
  const order = sortedBy(lengths, capacity + 1);
  /** By length: how many items are left, and where they end in `order`. */
  const [left, ends] = [new Uint32Array(capacity + 1), new Uint32Array(capacity + 1)];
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
