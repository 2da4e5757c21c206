import { ProgramError } from '../../errors/program-error.ts';
import { quoted } from '../../format.ts';

/** Trims a label and turns `1.0` into `1`, because pandas writes integers as floats in a column with empty cells. */
export const normalizedLabel = (label: string) => label.trim().replace(/^(-?\d+)\.0+$/, '$1');

/** Whether two names look the same. macOS, for example, writes `é` as `e` and an accent. */
export const isSameName = (a: string, b: string) => a.normalize() === b.normalize();

/** Keeps one spelling of names that look the same. A name that has only one spelling stays as it is written. */
export function distinctNames(names: Iterable<string>): string[] {
  const spellings = Map.groupBy(new Set(names), (name) => name.normalize());
  return Array.from(spellings, ([composed, all]) => (all.length === 1 ? all[0]! : composed));
}

const foldedName = (name: string) => name.toLowerCase().normalize();

/** The classes of each list by their folded names. A search of the list for each label would take quadratic time. */
const lookups = new WeakMap<readonly string[], Map<string, string[]>>();

/** Returns the class that a label names in any spelling, or else the one class that differs from it only in case. */
export function classNamed(label: string, classes: readonly string[]): string | undefined {
  if (!lookups.has(classes)) lookups.set(classes, Map.groupBy(classes, foldedName));
  const alike = lookups.get(classes)!.get(foldedName(label)) ?? [];
  if (alike.includes(label)) return label;
  return alike.length === 1 ? alike[0] : alike.find((name) => isSameName(name, label));
}

/**
 * Throws ProgramError if two classes differ only in case, which is usually a typo, but not for letters.
 * @param where names the data in the message
 * @param named lists of classes that were named on purpose, such as those of the base model
 */
export function refuseAlikeClasses(
  classes: readonly string[],
  where: string,
  named: readonly (readonly string[])[] = [],
): void {
  const groups = [...Map.groupBy(classes, foldedName).values()];
  const isIntended = (names: string[]) => named.some((list) => names.every((name) => list.includes(name)));
  const alike = groups.find((names) => names.length > 1 && !isIntended(names));
  if (alike === undefined) return;
  const problem = `${where} has the classes ${alike.map(quoted).join(' and ')}, which differ only in case`;
  const merged = groups.map(([first]) => first!);
  const advice = `if they are one class, set ${classesLine(merged)}; if not, set ${classesLine(classes)}`;
  throw new ProgramError('badData', `${problem}; ${advice}`);
}

const maxClassesInLine = 20;

/** Writes the parameter `classes` as a line of a manifest. */
export function classesLine(classes: readonly string[]): string {
  const listed = classes.slice(0, maxClassesInLine).map(quoted);
  return `classes: [${listed.join(', ')}${classes.length > listed.length ? ', …' : ''}]`;
}
