/** `checkpointing` is PyTorch with activation checkpointing of every block. */
const commonSides = ['hayate', 'pytorch', 'checkpointing'];

/** Parses --sides, of which a benchmark may have `more`. Throws RangeError for an unknown side. */
export function sidesOption(text: string, more: readonly string[] = []): string[] {
  const sides = [...commonSides, ...more];
  const given = text.split(',');
  if (given.every((side) => sides.includes(side))) return given;
  throw new RangeError(`--sides ${text}: expected some of ${sides.join(',')}`);
}

export function flags(values: Readonly<Record<string, string | number>>): string[] {
  return Object.entries(values).flatMap(([name, value]) => [`--${name}`, String(value)]);
}
