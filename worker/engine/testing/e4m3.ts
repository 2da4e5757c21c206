/** The non-negative numbers of E4M3 in the order of their codes, from the OCP 8-bit Floating Point Specification. */
const magnitudes = Array.from({ length: 127 }, (_, code) =>
  code < 8 ? (code / 8) * 2 ** -6 : (1 + (code % 8) / 8) * 2 ** (Math.floor(code / 8) - 7),
);

/** Finds the nearest number of E4M3 by a search. A tie goes to the even code. */
export function nearestE4m3(value: number): number {
  const magnitude = Math.min(Math.abs(value), 448);
  const above = magnitudes.findIndex((each) => each >= magnitude);
  const excess = magnitudes[above]! - magnitude - (magnitude - (magnitudes[above - 1] ?? -Infinity));
  const isBelow = excess > 0 || (excess === 0 && above % 2 === 1);
  return Math.sign(value) * magnitudes[isBelow ? above - 1 : above]!;
}

/** Rounds a row to E4M3, with the scale that maps its largest magnitude to 448. */
export function roundRow(row: readonly number[]): { codes: number[]; scale: number } {
  const scale = Math.fround(Math.max(...row.map(Math.abs)) / 448);
  return { codes: row.map((value) => (scale === 0 ? 0 : nearestE4m3(Math.fround(value / scale)))), scale };
}
