import type { CommandOf } from './command.ts';

/** For how many ranks steps are to be predicted, and over which link. */
export interface ScalingAsked {
  worlds: readonly number[];
  bitsPerSecond: number;
  latencySeconds: number;
  /** Computing time of one rank for a step; undefined = it is measured here. */
  stepSeconds: number | undefined;
}

/** What the options of `hayate plan` say about several workers; undefined without --world. */
export function scalingOf({ world, bandwidth, latency, stepMs }: CommandOf<'plan'>): ScalingAsked | undefined {
  if (world === undefined) return undefined;
  const stepSeconds = stepMs === undefined ? undefined : stepMs / 1000;
  return { worlds: world, bitsPerSecond: bandwidth ?? 10e9, latencySeconds: latency ?? 50e-6, stepSeconds };
}

const bits: Readonly<Record<string, number>> = { k: 1e3, m: 1e6, g: 1e9, t: 1e12 };
const perSecond: Readonly<Record<string, number>> = { us: 1e6, µs: 1e6, ms: 1e3, s: 1 };

/** Bits a second of a text such as 10Gbit/s; NaN of any other. */
export function parseRate(text: string): number {
  const [, rate, unit = ''] = /^([\d.]+) ?([kmgt])(?:bit|bit\/s|bps)$/.exec(text.toLowerCase()) ?? [];
  return Number(rate) * (bits[unit] ?? NaN) || NaN;
}

/** Seconds of a text such as 50us or 2ms; NaN of any other. */
export function parseLatency(text: string): number {
  const [, time, unit = ''] = /^([\d.]+) ?(us|µs|ms|s)$/.exec(text) ?? [];
  return Number(time) / (perSecond[unit] ?? NaN);
}
