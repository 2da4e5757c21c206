import { z } from 'zod';
import { median } from './document.ts';

const bytes = z.number().nonnegative().nullish();

/** The fields read from a Hayate or PyTorch training benchmark result. */
const trainResult = z.object({
  model: z.string(),
  batch: z.number(),
  /** Image height and width; null if the model has a fixed input size. */
  imageSize: z.number().nullish(),
  engine: z.enum(['wasm', 'native', 'xla', 'stock', 'stock-node', 'pytorch']),
  device: z.enum(['cpu', 'gpu']),
  precision: z.enum(['float32', 'tf32', 'bfloat16']),
  layout: z.string().nullish(),
  /** PyTorch optimizer implementation: `default` or `fused`. */
  variant: z.string().nullish(),
  /** PyTorch execution mode: `eager`, `compile` or `graphs`. */
  mode: z.string().nullish(),
  /** PyTorch padding mode: `exact` matches TensorFlow, `symmetric` is faster. */
  padding: z.string().nullish(),
  residentBatch: z.boolean(),
  windowSeconds: z.number().positive(),
  predictedPeakBytes: bytes,
  measuredPeakBytes: bytes,
  allocatorPeakBytes: bytes,
});

/** The output of `bench train` or pytorch/train.py. */
export const trainDocument = z.object({
  bench: z.literal('train'),
  machine: z.object({ cpu: z.string(), gpu: z.string().optional() }),
  results: z.array(trainResult),
});
export type TrainDocument = z.infer<typeof trainDocument>;
type TrainResult = z.infer<typeof trainResult>;

/** Repeated runs of the same engine with the same layout. */
export interface Run {
  /** Data layout; undefined if unknown. */
  layout: string | undefined;
  /** Median over the runs. */
  seconds: number;
  predictedBytes: number | undefined;
  /** Highest peak across runs, from allocator statistics if available and from the engine's counter otherwise. */
  peakBytes: number | undefined;
}

/** Each framework's fastest run for one combination of model, batch size, image size, device and precision. */
export interface Comparison {
  model: string;
  batch: number;
  imageSize: number | undefined;
  device: TrainResult['device'];
  precision: TrainResult['precision'];
  ours: Run | undefined;
  stock: Run | undefined;
  pytorch: Run | undefined;
  /** PyTorch with its opt-in fused optimizer. */
  pytorchFused: Run | undefined;
  /** Lowest peak across all PyTorch runs. */
  pytorchPeakBytes: number | undefined;
  /** Caveats that limit how comparable the results are. */
  notes: string[];
}

type Framework = 'ours' | 'stock' | 'pytorch' | 'pytorchFused';

/** Groups results by model, batch, image size, device and precision, in the order in which they first appear. */
export function compareResults(documents: readonly TrainDocument[]): Comparison[] {
  const all = documents.flatMap(({ machine, results }) =>
    results.map((result) => ({ ...result, machine: result.device === 'gpu' ? machine.gpu : machine.cpu })),
  );
  const groups = Map.groupBy(all, ({ model, batch, imageSize, device, precision }) =>
    [model, batch, imageSize, device, precision].join(),
  );
  return [...groups.values()].map((group) => {
    const { model, batch, imageSize, device, precision } = group[0] as TrainResult;
    const fastest = (side: Framework) => runsOf(group.filter((result) => frameworkOf(result) === side))[0];
    return {
      model,
      batch,
      imageSize: imageSize ?? undefined,
      device,
      precision,
      ours: fastest('ours'),
      stock: fastest('stock'),
      pytorch: fastest('pytorch'),
      pytorchFused: fastest('pytorchFused'),
      pytorchPeakBytes: min(group.filter(({ engine }) => engine === 'pytorch').map(peakOf)),
      notes: notesOn(group),
    };
  });
}

function frameworkOf({ engine, variant }: TrainResult): Framework {
  switch (engine) {
    case 'wasm':
    case 'native':
    case 'xla':
      return 'ours';
    case 'stock':
    case 'stock-node':
      return 'stock';
    case 'pytorch':
      return variant === 'fused' ? 'pytorchFused' : 'pytorch';
    default:
      throw new TypeError(`unknown engine ${String(engine satisfies never)}`);
  }
}

/** Aggregates results by engine, layout, padding and mode, fastest first. */
function runsOf(results: readonly TrainResult[]): Run[] {
  const repeated = Map.groupBy(results, ({ engine, layout, padding, mode }) => [engine, layout, padding, mode].join());
  const runs = [...repeated.values()].map((same): Run => {
    const peaks = same.map(peakOf).filter((peak) => peak !== undefined);
    return {
      layout: same[0]?.layout ?? undefined,
      seconds: median(same.map(({ windowSeconds }) => windowSeconds)),
      predictedBytes: same[0]?.predictedPeakBytes ?? undefined,
      peakBytes: peaks.length === 0 ? undefined : Math.max(...peaks),
    };
  });
  return runs.sort((a, b) => a.seconds - b.seconds);
}

function peakOf({ allocatorPeakBytes, measuredPeakBytes }: TrainResult): number | undefined {
  return allocatorPeakBytes ?? measuredPeakBytes ?? undefined;
}

function min(numbers: readonly (number | undefined)[]): number | undefined {
  const known = numbers.filter((number) => number !== undefined);
  return known.length === 0 ? undefined : Math.min(...known);
}

function notesOn(group: readonly (TrainResult & { machine: string | undefined })[]): string[] {
  const notes: string[] = [];
  const machines = [...new Set(group.map(({ machine }) => machine?.split(',')[0] ?? 'an unnamed device'))];
  if (machines.length > 1) notes.push(`measured on different devices: ${machines.join('; ')}`);
  const fresh = new Set(group.filter(({ residentBatch }) => !residentBatch).map(({ engine }) => engine));
  if (fresh.size > 0 && group.some(({ residentBatch }) => residentBatch)) {
    notes.push(
      `${[...fresh].join(' and ')} loaded a new batch every step, while the others reused a device-resident batch`,
    );
  }
  return notes;
}
