import { isNumber, itemsOf } from '../data/corpus/classified-rows.ts';
import { classNamed, distinctNames, isSameName, normalizedLabel } from '../data/labels/class-names.ts';
import { ProgramError, textOf } from '../errors/program-error.ts';
import { formatPercent } from '../format.ts';
import { areIndices, indicesOf, noLabel, withoutNoLabel } from './class-labels.ts';
import { classesLine, refuseAlikeClasses } from './fine-tuning.ts';
import type { Labels } from './text.ts';

/** Datasets such as SNLI have a few rows with the label -1. Many such rows may be a class, as in -1, 0 and 1. */
const maxUnlabelledShare = 0.05;

interface ClassesRequest {
  /** Names the label column in messages. */
  column: string;
  /** The classes that the base model names. */
  known: string[];
  /** Whether `maxRows` cuts any source of the training data. */
  isCut: boolean;
}

/** Replaces lists of labels by their items. */
export function withItemsOfLists(labels: Labels): Labels {
  const rows = new Map<string, number>();
  for (const [label, count] of labels.rows)
    for (const item of itemsOf(label)) rows.set(item, (rows.get(item) ?? 0) + count);
  return { ...labels, rows, found: distinctNames(rows.keys()) };
}

/**
 * Returns the class names in label order. If the data's labels match the pretrained model's class names or indices,
 * returns the model's order, so that its classification head can be reused.
 * @throws ProgramError if the labels do not look like classes
 */
export function classesOfLabels(
  { found, rows, declared, lists }: Labels,
  { column, known, isCut }: ClassesRequest,
): string[] {
  const refuse = (problem: string, advice: string) => new ProgramError('badData', `${column} ${problem}; ${advice}`);
  const labelled = withoutNoLabel(found);
  const undeclared = labelled.filter((label) => !declared.some((name) => isSameName(name, label)));
  if (declared.length > 0 && undeclared.some(isNumber))
    throw refuse(
      'has class names in some files and numbers in others',
      'list the names in classes, in the order of the numbers',
    );

  const isUnlabelled = labelled.length > 2 && areIndices(labelled);
  const sorted = (isUnlabelled ? labelled : found).toSorted((a, b) => Number(a) - Number(b) || (a < b ? -1 : 1));
  const own = declared.length > 0 ? [...declared, ...undeclared] : sorted;
  // Count the classes that have rows, because a file may name more. A model of one class is always right.
  const present = declared.length > 0 && labelled.length > 0 ? labelled : own;
  if (present.length < 2) {
    const advice = isCut
      ? 'remove maxRows or shuffle the file, because its first rows have the same class'
      : 'set labelColumn to a column with at least 2 classes';
    throw refuse(`has only ${textOf(present)}`, advice);
  }
  refuseAlikeClasses(own, column, [known, ...lists]);
  const unlabelledShare = (rows.get(noLabel) ?? 0) / rows.values().reduce((sum, count) => sum + count, 0);
  const areNumbered = declared.length === 0 && labelled.length > 1 && areIndices(labelled);
  if (areNumbered && unlabelledShare > maxUnlabelledShare && !known.includes(noLabel)) {
    const indices = indicesOf(labelled);
    throw refuse(
      `has -1 in ${formatPercent(unlabelledShare)} of the rows, which may mean no label, or be a class`,
      `to drop these rows, set ${classesLine(indices)}; to train them, set ${classesLine([noLabel, ...indices])}`,
    );
  }
  const isAll = (values: string[]) => {
    if (values.length !== own.length) return false;
    const matched = new Set(own.map((name) => classNamed(name, values)));
    return !matched.has(undefined) && matched.size === own.length;
  };
  return isAll(known.map(normalizedLabel)) || (declared.length === 0 && isAll(indicesOf(known))) ? known : own;
}
