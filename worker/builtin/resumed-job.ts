import type { ResumedDefaults } from '../checkpoint/resumed-defaults.ts';
import { distinctNames } from '../data/labels/class-names.ts';
import { askRank0 } from '../io/rank0.ts';

/** The result is empty for a job that has no checkpoint, and outside of a job. */
export async function resumedDefaults(): Promise<ResumedDefaults> {
  return JSON.parse((await askRank0('resumedDefaults')) ?? '{}') as ResumedDefaults;
}

/**
 * Returns the classes of the resumed model if it has one output for each spelling of a class, as Hayate 0.7 gave it.
 * @param spellings the classes as the data writes them
 */
export async function resumedSpellings(spellings: readonly string[]): Promise<string[] | undefined> {
  if (distinctNames(spellings).length === spellings.length) return undefined;
  const { classes = [] } = await resumedDefaults();
  const areSame = new Set(classes).symmetricDifference(new Set(spellings)).size === 0;
  return areSame ? [...classes] : undefined;
}
