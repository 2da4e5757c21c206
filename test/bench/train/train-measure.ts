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
 * `wasm` and `native` are our engines. The others are TensorFlow.js's own tape and optimizer: `stock` on the kernels of
 * our WASM engine, `stock-node` on its Node backend.
 */
export type EngineChoice = 'wasm' | 'native' | 'stock' | 'stock-node';

export interface Asked extends Awaited<ReturnType<typeof trainingOf>>, EngineSettings {
  engine: EngineChoice;
  steps: number;
  warmupSteps: number;
  /** All steps use the same batch, which stays on the device. */
  isBatchResident: boolean;
  /** Also measures further steps kernel by kernel. Only for our engines. */
  isProfiling: boolean;
}

/** Few, since every call is remembered. */
const profiledSteps = 10;

export interface Measured {
  seconds: readonly number[];
  exposedSeconds: readonly number[];
  /** Time of all counted steps together, divided by their number. */
  windowSeconds: number;
  /** Peak of distinct live buffers in a step, by the plan; for TensorFlow.js by shapes. */
  predictedPeakBytes: number;
  /** The same peak, as the engine counted it; null if nobody counts. */
  measuredPeakBytes: number | null;
  /** Most bytes that the device's allocator held; null if unknown. */
  allocatorPeakBytes: number | null;
  /** Bytes that the allocator had taken from the device; null if unknown. */
  allocatorReservedBytes: number | null;
  /** How much of the planned reuse of memory there was in one step; null if unknown. */
  reuse: Reuse | null;
  /** Absent if convolutions have no layout of their own. */
  layout?: Layout;
  /** Absent unless it was asked for. */
  profile?: Profile;
}

/** Trains and measures. Throws RangeError if this machine cannot do what is asked for. */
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
  const training = await buildTraining({ ...asked, program, engine, recycling: true, alone: true });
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
    `a step would hold ${gib(bytes)} GiB, and the wasm engine has room for ${gib(maxWasmBytes)}; give a smaller --batch or --image-size`,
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
