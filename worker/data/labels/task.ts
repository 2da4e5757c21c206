import { ProgramError, textOf } from '../../errors/program-error.ts';
import { formatPercent } from '../../format.ts';
import { areIndices, indicesOf, noLabel, withoutNoLabel } from './class-labels.ts';
import { classesLine, classNamed, isSameName, normalizedLabel, refuseAlikeClasses } from './class-names.ts';
import { type Problem, type ReadingRequest, readLabels } from './label-readings.ts';
import { isNumber, itemsOf, type Labels, withItemsOfLists } from './label-table.ts';

/** What a classifier learns. */
export interface Task extends Problem {
  /** The names of the model's outputs. */
  outputs: string[];
}

/** The task of a checkpoint. Those of earlier releases do not say how they read their labels. */
export type SavedTask = Omit<Task, 'reading'> & { reading?: Task['reading'] | undefined };

export interface TaskRequest extends Pick<ReadingRequest, 'problemType' | 'listFormat'> {
  labels: Labels;
  /** Names the labels in messages, such as `column label of rows.csv`. */
  where: string;
  labelColumn: string;
  classes: string[] | undefined;
  /** The trained head of the base model. `names` is empty if its outputs have only placeholders such as `LABEL_0`. */
  head: { outputs: string[]; names: string[]; problemType: unknown };
  /** Whether `maxRows` cuts any source of the training data. */
  isCut: boolean;
}

/**
 * Decides what a classifier learns. A job that resumes keeps its task, unless new rows have a class that it lacks.
 * @throws ProgramError if the labels have no reading, or several
 */
export function planTask(request: TaskRequest, saved: SavedTask | undefined): Task {
  const { labels, classes, head } = request;
  const hasNames = classes !== undefined || labels.declared.length > 0;
  const kindOfOutput = head.problemType === 'regression' ? 'regression' : 'logit';
  const baseOutput = head.outputs.length === 1 ? kindOfOutput : undefined;
  const read = (problemType = request.problemType) =>
    readLabels({ ...request, rows: labels.rows, problemType, hasNames, baseOutput });
  if (saved !== undefined) {
    const kept = { ...saved, reading: saved.reading ?? read(saved.problemType).reading };
    const hasClasses = kept.reading === 'class' || kept.reading === 'set';
    if (!hasClasses || classes !== undefined || namesAll(kept.outputs, withItemsOfLists(labels).found)) return kept;
  }
  const problem = read();
  switch (problem.reading) {
    case 'score':
      return { ...problem, outputs: head.outputs.length === 1 ? head.outputs : [request.labelColumn] };
    case 'vector': {
      const items = itemsOf(labels.found[0]!);
      const fitsBase = head.outputs.length === items.length && head.problemType === problem.problemType;
      return { ...problem, outputs: classes ?? (fitsBase ? head.outputs : indicesOf(items)) };
    }
    case 'class':
    case 'set':
      return { ...problem, outputs: classes ?? classesOfLabels(withItemsOfLists(labels), request) };
  }
}

/** Whether each label is the name of a class, or else each is the index of one. */
export function namesAll(classes: readonly string[], found: readonly string[]): boolean {
  const labels = withoutNoLabel(found);
  const hasAll = (names: string[]) => labels.every((label) => classNamed(label, names) !== undefined);
  return hasAll(classes.map(normalizedLabel)) || hasAll(indicesOf(classes));
}

/** Datasets such as SNLI have a few rows with the label -1. Many such rows may be a class, as in -1, 0 and 1. */
const maxUnlabelledShare = 0.05;

/**
 * Returns the class names in label order. If the data's labels match the pretrained model's class names or indices,
 * returns the model's order, so that its classification head can be reused.
 * @throws ProgramError if the labels do not look like classes
 */
function classesOfLabels(
  { found, rows, declared, lists }: Labels,
  { where, head: { names: known }, isCut }: TaskRequest,
): string[] {
  const refuse = (problem: string, advice: string) => new ProgramError('badData', `${where} ${problem}; ${advice}`);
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
  refuseAlikeClasses(own, where, [known, ...lists]);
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
