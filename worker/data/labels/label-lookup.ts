import type { NumericLabels } from '../../program/pretrained.ts';
import { classNamed, normalizedLabel } from './class-names.ts';

/** The label of unlabelled rows in GLUE, SNLI and IMDB. In other datasets, -1 can be a real class. */
export const noLabel = '-1';

/** The index of a row that has no class. */
export const noClass = -1;

/** How the labels of one source name the classes. The data plan stores it. */
export interface LabelMapping {
  meaning: NumericLabels;
  /** The labels that stand for another name or index. */
  renamed: [label: string, meant: string][];
  /** Whether rows with the label -1 are dropped, unless that is the name of a class. */
  dropsMinusOne: boolean;
}

export const indicesOf = (classes: readonly string[]) => classes.map((_, index) => String(index));
export const positionsOf = (names: readonly string[]) =>
  new Map(names.map((name, at) => [name, at] as const).reverse());

/**
 * Returns a function that gives a label's index in `classes`, {@link noClass}, or undefined if the label is unknown.
 */
export function labelLookup(classes: readonly string[], mapping: LabelMapping): (label: string) => number | undefined {
  const names = classes.map(normalizedLabel);
  const positions = positionsOf(mapping.meaning === 'names' ? names : indicesOf(classes));
  const renamed = new Map(mapping.renamed);
  return (label) => {
    const meant = renamed.get(label) ?? classNamed(label, names) ?? label;
    return positions.get(meant) ?? (meant === noLabel && mapping.dropsMinusOne ? noClass : undefined);
  };
}
