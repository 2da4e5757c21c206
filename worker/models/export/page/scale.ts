export interface Scale {
  /** 0 is the start of the axis, 1 its end. */
  position: (value: number) => number;
  ticks: readonly number[];
  isLogarithmic: boolean;
}

/** Target number of intervals between ticks. */
const spaces = 4;

/** A linear axis that includes 0 and all values. Ticks are round multiples of `unit`, such as 1,048,576 for MiB. */
export function linear(values: readonly number[], unit = 1): Scale {
  const lowest = values.reduce((min, value) => Math.min(min, value), 0);
  const highest = values.reduce((max, value) => Math.max(max, value), 0);
  const range = highest - lowest;
  const step = roundStep((range > 1e-12 * unit ? range : unit) / unit / spaces) * unit;
  const first = Math.floor(lowest / step);
  const last = Math.max(Math.ceil(highest / step), 1);
  return {
    position: (value) => (value / step - first) / (last - first),
    ticks: Array.from({ length: last - first + 1 }, (_, at) => (first + at) * step),
    isLogarithmic: false,
  };
}

/** An axis for fractions. It starts at a tick below the smallest fraction and ends at 1. */
export function fractionScale(fractions: readonly number[]): Scale {
  const missing = linear(fractions.map((fraction) => 1 - fraction));
  return {
    position: (fraction) => 1 - missing.position(1 - fraction),
    ticks: missing.ticks.map((tick) => 1 - tick).toReversed(),
    isLogarithmic: false,
  };
}

/** Returns a logarithmic axis if a few outliers are far above the median, and a linear axis otherwise. */
export function linearOrLogarithmic(values: readonly number[]): Scale {
  const sorted = values.toSorted((a, b) => a - b);
  const at = (position: number) => sorted.at(position) ?? 0;
  const lowest = at(0);
  const middle = at(sorted.length >> 1);
  const highest = at(-1);
  return lowest <= 0 || highest < 40 * middle ? linear(values) : logarithmic(lowest, highest);
}

/** Returns a logarithmic axis if the values span a factor of ten, and a linear axis otherwise. */
export function lossScale(values: readonly number[]): Scale {
  const lowest = Math.min(...values);
  const highest = Math.max(...values);
  return lowest <= 0 || highest < 10 * lowest ? linear(values) : logarithmic(lowest, highest);
}

function logarithmic(lowest: number, highest: number): Scale {
  const first = Math.floor(Math.log10(lowest));
  const last = Math.ceil(Math.log10(highest));
  const every = Math.ceil((last - first) / spaces);
  return {
    position: (value) => (Math.log10(value) - first) / (last - first),
    ticks: Array.from({ length: Math.floor((last - first) / every) + 1 }, (_, at) => 10 ** (first + at * every)),
    isLogarithmic: true,
  };
}

/** An axis for step numbers. The last step always gets a tick. */
export function stepScale(first: number, last: number): Scale {
  const step = Math.max(1, roundStep((last - first) / spaces));
  const start = Math.ceil(first / step);
  const round = Array.from({ length: Math.floor(last / step) - start + 1 }, (_, at) => (start + at) * step);
  return {
    position: (value) => (value - first) / (last - first),
    ticks: [...round.filter((tick) => last - tick >= step / 2), last],
    isLogarithmic: false,
  };
}

/** Rounds up to 1, 2 or 5 times a power of ten. */
function roundStep(min: number): number {
  const power = 10 ** Math.floor(Math.log10(min));
  const step = [1, 2, 5].find((factor) => factor * power >= min) ?? 10;
  return step * power;
}
