/** Where values lie on an axis. */
export interface Scale {
  /** 0 is the start of the axis, 1 its end. */
  place: (value: number) => number;
  /** Round values, in order. */
  ticks: readonly number[];
  isLogarithmic: boolean;
}

/** How many spaces between ticks an axis should have, or a few fewer. */
const spaces = 4;

/**
 * An axis that begins at 0, or at the lowest value if that is below, and has 0 on it. `unit`: ticks are round in it,
 * as in 1,048,576 for MiB.
 */
export function linear(values: readonly number[], unit = 1): Scale {
  const lowest = values.reduce((least, value) => Math.min(least, value), 0);
  const highest = values.reduce((most, value) => Math.max(most, value), 0);
  const range = highest - lowest;
  const step = roundStep((range > 1e-12 * unit ? range : unit) / unit / spaces) * unit;
  const [first, last] = [Math.floor(lowest / step), Math.max(Math.ceil(highest / step), 1)];
  return {
    place: (value) => (value / step - first) / (last - first),
    ticks: Array.from({ length: last - first + 1 }, (_, at) => (first + at) * step),
    isLogarithmic: false,
  };
}

/** An axis of shares. It ends at 1 and begins where the lowest needs it to. */
export function upToOne(shares: readonly number[]): Scale {
  const missing = linear(shares.map((share) => 1 - share));
  return {
    place: (share) => 1 - missing.place(1 - share),
    ticks: missing.ticks.map((tick) => 1 - tick).toReversed(),
    isLogarithmic: false,
  };
}

/** An axis on which equal distances are equal ratios, where a few large values would press all others to the bottom. */
export function linearOrLogarithmic(values: readonly number[]): Scale {
  const sorted = values.toSorted((a, b) => a - b);
  const at = (place: number) => sorted.at(place) ?? 0;
  const [lowest, middle, highest] = [at(0), at(sorted.length >> 1), at(-1)];
  if (lowest <= 0 || highest < 40 * middle) return linear(values);
  const first = Math.floor(Math.log10(lowest));
  const last = Math.ceil(Math.log10(highest));
  const every = Math.ceil((last - first) / spaces);
  return {
    place: (value) => (Math.log10(value) - first) / (last - first),
    ticks: Array.from({ length: Math.floor((last - first) / every) + 1 }, (_, at) => 10 ** (first + at * every)),
    isLogarithmic: true,
  };
}

/** An axis of steps. Its last tick is the last step, round or not. */
export function ofSteps(first: number, last: number): Scale {
  const step = Math.max(1, roundStep((last - first) / spaces));
  const start = Math.ceil(first / step);
  const round = Array.from({ length: Math.floor(last / step) - start + 1 }, (_, at) => (start + at) * step);
  return {
    place: (value) => (value - first) / (last - first),
    ticks: [...round.filter((tick) => last - tick >= step / 2), last],
    isLogarithmic: false,
  };
}

/** The smallest of 1, 2, 5, 10, 20 … and 0.5, 0.2, 0.1 … that is at least `least`. */
function roundStep(least: number): number {
  const power = 10 ** Math.floor(Math.log10(least));
  const step = [1, 2, 5].find((factor) => factor * power >= least) ?? 10;
  return step * power;
}
