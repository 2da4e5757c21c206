import { countBins } from '../data/corpus/packing.ts';
import type { EngineSettings } from '../engine/engine.ts';
import { generator } from '../engine/random.ts';
import { formatCount } from '../format.ts';
import type { RowLengths } from '../graph/example.ts';

/** How the passes of an encoder pack the rows of a micro-batch. See step/packed-passes.ts. */
export interface RowPacking {
  /** The samples of a pass. Each is as long as the model's input. */
  samples: number;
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
/** The estimate packs random micro-batches with about this many rows in total. */
const simulatedRows = 2 ** 13;
const simulatedBatches = { min: 16, max: 256 };

/**
 * Chooses the size of a pass that makes a micro-batch cheapest. Small passes waste few tokens, and large ones have
 * less overhead. The result is the same on every rank. Undefined if packing would save too little.
 */
export function chooseRowPacking(rowLengths: RowLengths, job: PackingJob): RowPacking | undefined {
  const { rows, worldSize, device } = job;
  const needed = simulatedSamples(rowLengths, rows);
  const costOf = ({ samples, passes }: RowPacking) =>
    passes * (samples * rowLengths.sequenceLength + passOverheadTokens[device]);
  // All ranks run as many passes as the rank that needs most. This is the chance that each entry is that maximum.
  const chances = needed.map((_, at) => ((at + 1) / needed.length) ** worldSize - (at / needed.length) ** worldSize);
  const options = Array.from({ length: needed.at(-1)! }, (_, at) => {
    const samples = at + 1;
    return { samples, passes: needed.reduce((sum, each, at) => sum + chances[at]! * Math.ceil(each / samples), 0) };
  });
  const best = options.reduce((cheapest, each) => (costOf(each) < costOf(cheapest) ? each : cheapest));
  return costOf(best) <= maxCostShare * costOf({ samples: rows, passes: 1 }) ? best : undefined;
}

export function describeRowPacking(packing: RowPacking | undefined): string[] {
  if (packing === undefined) return [];
  const passes = `a micro-batch takes ${packing.passes.toFixed(1)} passes on average`;
  return [`each pass packs rows into ${formatCount(packing.samples, 'sample')}, and ${passes}`];
}

/** The numbers of samples that random micro-batches fill, in ascending order. */
function simulatedSamples({ lengths, sequenceLength }: RowLengths, rows: number): number[] {
  const random = generator(rows);
  const randomLength = () => lengths[Math.floor(random() * lengths.length)]!;
  const batches = Math.max(simulatedBatches.min, Math.min(simulatedBatches.max, Math.ceil(simulatedRows / rows)));
  const samplesOfBatch = () => countBins(Uint32Array.from({ length: rows }, randomLength), sequenceLength);
  return Array.from({ length: batches }, samplesOfBatch).sort((a, b) => a - b);
}
