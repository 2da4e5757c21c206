/** The constants of Marsaglia and Tsang, "The Ziggurat Method for Generating Random Variables" (2000). */
const strips = 128;
const tailStart = 3.442619855899;
const stripArea = 9.91256303526217e-3;

const density = (x: number) => Math.exp(-0.5 * x * x);

/** Widths of the strips of equal area that cover the density, from the bottom up, and then 0. */
const widths = new Float64Array(strips + 1);
widths.set([stripArea / density(tailStart), tailStart]);
for (let strip = 2; strip < strips; strip++) {
  const below = widths[strip - 1] as number;
  widths[strip] = Math.sqrt(-2 * Math.log(stripArea / below + density(below)));
}
const heights = widths.map(density);

/**
 * Turns uniform samples in [0, 1) into normal ones, in place. Unless truncated, 97 % of them need only a table lookup.
 * @param limit truncates the distribution, in standard deviations
 * @param random replaces rejected samples
 */
export function toNormal(
  samples: Float32Array,
  mean: number,
  stddev: number,
  limit: number,
  random: () => number,
): void {
  for (let at = 0; at < samples.length; ) {
    const position = (samples[at] as number) * strips;
    const strip = position | 0;
    let x = (2 * (position - strip) - 1) * (widths[strip] as number);
    if (Math.abs(x) >= (widths[strip + 1] as number)) x = atEdge(x, strip, random);
    if (Math.abs(x) <= limit) samples[at++] = mean + stddev * x;
    else samples[at] = random();
  }
}

/** Returns NaN to reject the sample. */
function atEdge(x: number, strip: number, random: () => number): number {
  if (strip === 0) return Math.sign(x) * tail(random);
  const bottom = heights[strip] as number;
  return bottom + random() * ((heights[strip + 1] as number) - bottom) < density(x) ? x : Number.NaN;
}

function tail(random: () => number): number {
  for (;;) {
    const excess = -Math.log(1 - random()) / tailStart;
    if (-2 * Math.log(1 - random()) > excess * excess) return tailStart + excess;
  }
}
