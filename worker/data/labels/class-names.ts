/** Trims a label and turns `1.0` into `1`, because pandas writes integers as floats in a column with empty cells. */
export const normalizedLabel = (label: string) => label.trim().replace(/^(-?\d+)\.0+$/, '$1');

/** Whether two names look the same. macOS, for example, writes `é` as `e` and an accent. */
export const isSameName = (a: string, b: string) => a.normalize() === b.normalize();

/** Keeps one spelling of names that look the same. A name that has only one spelling stays as it is written. */
export function distinctNames(names: Iterable<string>): string[] {
  const spellings = Map.groupBy(new Set(names), (name) => name.normalize());
  return Array.from(spellings, ([composed, all]) => (all.length === 1 ? all[0]! : composed));
}

/** Groups the names that differ only in case. */
export const groupedByCase = (names: readonly string[]) => [
  ...Map.groupBy(names, (name) => name.normalize().toLowerCase()).values(),
];

/** Returns the class that a label names in any spelling, or else the one class that differs from it only in case. */
export function classNamed(label: string, classes: readonly string[]): string | undefined {
  if (classes.includes(label)) return label;
  const alike = classes.filter((name) => isSameName(name.toLowerCase(), label.toLowerCase()));
  return alike.length === 1 ? alike[0] : alike.find((name) => isSameName(name, label));
}
