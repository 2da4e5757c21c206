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

/** Samples the standard normal distribution, usually with one call of `random` and no transcendental function. */
export function standardNormal(random: () => number): number {
  for (;;) {
    const position = random() * strips;
    const strip = position | 0;
    const x = (2 * (position - strip) - 1) * (widths[strip] as number);
    if (Math.abs(x) < (widths[strip + 1] as number)) return x;
    if (strip === 0) return Math.sign(x) * tail(random);
    const bottom = heights[strip] as number;
    if (bottom + random() * ((heights[strip + 1] as number) - bottom) < density(x)) return x;
  }
}

function tail(random: () => number): number {
  for (;;) {
    const excess = -Math.log(1 - random()) / tailStart;
    if (-2 * Math.log(1 - random()) > excess * excess) return tailStart + excess;
  }
}
