import { countBins } from '../data/corpus/packing.ts';
import type { EngineSettings } from '../engine/engine.ts';
import { generator } from '../engine/random.ts';
import { formatCount } from '../format.ts';
import type { RowLengths } from '../graph/example.ts';
import type { PackedShape } from '../graph/packing-feeds.ts';

/** How the passes of an encoder pack the rows of a micro-batch. See step/passes.ts. */
export interface RowPacking {
  shape: PackedShape;
  /** The mean number of passes that a micro-batch takes. */
  passes: number;
}

interface PackingJob {
  /** The rows of a micro-batch. */
  rows: number;
  worldSize: number;
  device: EngineSettings['device'];
}

/**
 * What a pass costs whatever its size, in tokens. It reads the weights, adds to their gradients and launches its
 * kernels. A GPU computes far more tokens in that time.
 */
const passOverheadTokens = { cpu: 64, gpu: 4096 };
/** Packing needs gradient accumulators, which cost memory and compile time, so it must save more than a little. */
const maxCostShare = 0.8;
/**
 * Two short rows of similar length do not fit into one sample of the model's input, so a CPU also tries longer samples.
 * Up to this length, attention costs little even if it is computed for all pairs of tokens.
 */
const longerSamples = { maxTokens: 256, multiple: 16 };
/** The estimate packs random micro-batches with about this many rows in total. */
const simulatedRows = 2 ** 13;
const simulatedBatches = { min: 16, max: 256 };

/**
 * Chooses the size of a pass that makes a micro-batch cheapest. Small passes waste few tokens, and large ones have
 * less overhead. The result is the same on every rank. Undefined if packing would save too little.
 */
export function chooseRowPacking(rowLengths: RowLengths, job: PackingJob): RowPacking | undefined {
  const { rows, device } = job;
  const { sequenceLength } = rowLengths;
  const costOf = ({ shape, passes }: RowPacking) =>
    passes * (shape.samples * shape.length + passOverheadTokens[device]);
  const { maxTokens, multiple } = longerSamples;
  const multiples = Array.from({ length: maxTokens / multiple }, (_, at) => (at + 1) * multiple);
  const longer = device === 'cpu' ? multiples.filter((length) => length > sequenceLength) : [];
  const options = [sequenceLength, ...longer].flatMap((length) => packingsOf(rowLengths.lengths, length, job));
  const best = options.reduce((cheapest, each) => (costOf(each) < costOf(cheapest) ? each : cheapest));
  const padded = { shape: { samples: rows, length: sequenceLength }, passes: 1 };
  return costOf(best) <= maxCostShare * costOf(padded) ? best : undefined;
}

/** Returns a packing for each useful number of samples of the given length. */
function packingsOf(lengths: RowLengths['lengths'], length: number, { rows, worldSize }: PackingJob): RowPacking[] {
  const needed = simulatedSamples(lengths, length, rows);
  // All ranks run as many passes as the rank that needs most. This is the chance that each entry is that maximum.
  const chances = needed.map((_, at) => ((at + 1) / needed.length) ** worldSize - (at / needed.length) ** worldSize);
  return Array.from({ length: needed.at(-1)! }, (_, at) => {
    const samples = at + 1;
    const passes = needed.reduce((sum, each, at) => sum + chances[at]! * Math.ceil(each / samples), 0);
    return { shape: { samples, length }, passes };
  });
}

export function describeRowPacking(packing: RowPacking | undefined): string[] {
  if (packing === undefined) return [];
  const passes = `a micro-batch takes ${packing.passes.toFixed(1)} passes on average`;
  const { samples, length } = packing.shape;
  return [
    `each pass packs rows into ${formatCount(samples, 'sample')} of ${formatCount(length, 'token')}, and ${passes}`,
  ];
}

/** The numbers of samples that random micro-batches fill, in ascending order. */
function simulatedSamples(lengths: RowLengths['lengths'], sampleLength: number, rows: number): number[] {
  const random = generator(rows);
  const randomLength = () => lengths[Math.floor(random() * lengths.length)]!;
  const batches = Math.max(simulatedBatches.min, Math.min(simulatedBatches.max, Math.ceil(simulatedRows / rows)));
  const samplesOfBatch = () => countBins(Uint32Array.from({ length: rows }, randomLength), sampleLength);
  return Array.from({ length: batches }, samplesOfBatch).sort((a, b) => a - b);
}
