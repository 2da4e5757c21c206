import { buildTraining } from '../../../worker/compile/build.ts';
import type { Layout } from '../../../worker/compile/choose-layout.ts';
import type { EngineSettings } from '../../../worker/engine/engine.ts';
import { stockPeakBytes } from '../../../worker/graph/stock/stock.ts';
import type { Reuse } from '../../../worker/memory/measured-reuse.ts';
import { median } from '../document.ts';
import { openAsked } from '../engine-options.ts';
import { maxWasmBytes, type trainingOf } from '../models.ts';
import { type Profile, Profiler } from '../profile.ts';
import { runStockNode } from '../stock-node-run.ts';
import { runStock } from '../stock-run.ts';
import { withResidentBatch } from './resident-batch.ts';
import { trainAlone } from './train-alone.ts';

/**
 * `wasm` and `native` are Hayate's engines. The others use TensorFlow.js's gradient tape and optimizer: `stock` on
 * Hayate's WASM kernels, `stock-node` on tfjs-node.
 */
export type EngineChoice = 'wasm' | 'native' | 'stock' | 'stock-node';

export interface Asked extends Awaited<ReturnType<typeof trainingOf>>, EngineSettings {
  engine: EngineChoice;
  steps: number;
  warmupSteps: number;
  /** All steps use the same batch, which stays on the device. */
  isBatchResident: boolean;
  /** Runs extra steps with per-kernel timing. Not supported by the stock engines. */
  isProfiling: boolean;
}

/** Kept small because every call is recorded. */
const profiledSteps = 10;

export interface Measured {
  seconds: readonly number[];
  exposedSeconds: readonly number[];
  /** Wall time of the timed steps divided by their number. */
  windowSeconds: number;
  /** Peak live bytes per step, predicted by the memory plan or, for stock engines, from shapes. */
  predictedPeakBytes: number;
  /** Peak live bytes counted by the engine; null if it has no counter. */
  measuredPeakBytes: number | null;
  /** Peak device allocator usage; null if unknown. */
  allocatorPeakBytes: number | null;
  /** Bytes that the allocator has reserved on the device; null if unknown. */
  allocatorReservedBytes: number | null;
  /** Planned and actual buffer reuse in one step; null if unknown. */
  reuse: Reuse | null;
  /** Absent if the engine does not select convolution layouts. */
  layout?: Layout;
  /** Present only with `isProfiling`. */
  profile?: Profile;
}

/** Runs and times the steps. Throws RangeError if this machine does not support the options. */
export function measure(asked: Asked): Promise<Measured> {
  switch (asked.engine) {
    case 'wasm':
    case 'native':
      return ours(asked, asked.engine);
    case 'stock':
      return stock(asked);
    case 'stock-node':
      return stockNode(asked);
    default:
      throw new RangeError(`unknown engine ${String(asked.engine satisfies never)}`);
  }
}

async function ours(asked: Asked, name: 'wasm' | 'native'): Promise<Measured> {
  const real = await openAsked(name, asked);
  const profiler = asked.isProfiling ? new Profiler(real) : undefined;
  const opened = { program: asked.program, engine: profiler?.engine ?? real };
  const { program, engine } = asked.isBatchResident ? withResidentBatch(opened) : opened;
  const training = await buildTraining({ ...asked, program, engine, recycling: true, singleRank: true });
  const { bytes } = training.plan.peak;
  if (name === 'wasm') refuseTooLarge(bytes);
  const {
    peakBytes,
    allocatorPeakBytes = null,
    allocatorReservedBytes = null,
    reuse = null,
    ...measured
  } = await trainAlone(
    training,
    asked.steps,
    asked.warmupSteps,
    profiler && { steps: profiledSteps, start: () => profiler.start(), stop: () => profiler.stop() },
  );
  const profile = profiler?.result(training.graph);
  engine.dispose();
  return {
    ...measured,
    predictedPeakBytes: bytes,
    measuredPeakBytes: peakBytes,
    allocatorPeakBytes,
    allocatorReservedBytes,
    reuse,
    ...(training.layout && { layout: training.layout }),
    ...(profile && { profile }),
  };
}

async function stock(asked: Asked): Promise<Measured> {
  const predictedPeakBytes = await stockPeakBytes(asked);
  refuseTooLarge(predictedPeakBytes);
  const { seconds, peakBytes } = await runStock(asked);
  const windowSeconds = seconds.reduce((sum, each) => sum + each, 0) / seconds.length;
  const none = { allocatorPeakBytes: null, allocatorReservedBytes: null, reuse: null };
  const peaks = { predictedPeakBytes, measuredPeakBytes: peakBytes, ...none };
  return { seconds, exposedSeconds: [0], windowSeconds, ...peaks };
}

async function stockNode(asked: Asked): Promise<Measured> {
  const predictedPeakBytes = await stockPeakBytes(asked);
  const { seconds, windowSeconds, allocatorPeakBytes } = await runStockNode(asked);
  const peaks = {
    predictedPeakBytes,
    measuredPeakBytes: null,
    allocatorPeakBytes: allocatorPeakBytes ?? null,
    allocatorReservedBytes: null,
    reuse: null,
  };
  return { seconds, exposedSeconds: [0], windowSeconds, ...peaks };
}

function refuseTooLarge(bytes: number): void {
  if (bytes <= maxWasmBytes) return;
  const gib = (size: number) => (size / 2 ** 30).toFixed(1);
  throw new RangeError(
    `a step needs ${gib(bytes)} GiB, but the wasm engine is limited to ${gib(maxWasmBytes)} GiB; use a smaller --batch or --image-size`,
  );
}

/** The result that a benchmark prints. */
export function summaryOf({ seconds, exposedSeconds, ...rest }: Measured, batchSize: number) {
  const stepSeconds = median(seconds);
  const { windowSeconds, predictedPeakBytes, measuredPeakBytes, reuse, layout, profile } = rest;
  return {
    stepSeconds,
    windowSeconds,
    samplesPerSecond: batchSize / stepSeconds,
    exposedCommunicationSeconds: median(exposedSeconds),
    predictedPeakBytes,
    measuredPeakBytes,
    allocatorPeakBytes: rest.allocatorPeakBytes,
    allocatorReservedBytes: rest.allocatorReservedBytes,
    reuse,
    layout: layout?.images ?? null,
    /** The largest workspace of a convolution. */
    workspaceBytes: layout?.workspaceBytes ?? null,
    choices: layout?.reasons ?? [],
    ...(profile && { profile }),
  };
}
