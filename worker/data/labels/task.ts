import { isDeepStrictEqual } from 'node:util';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { formatInteger, formatPercent } from '../../format.ts';
import type { NumericLabels } from '../../program/pretrained.ts';
import { areIndices, evaluationAdvice, isIndexBelow, withoutNoLabel } from './class-labels.ts';
import { classesLine, classNamed, normalizedLabel, refuseAlikeClasses } from './class-names.ts';
import { indicesOf, noLabel } from './label-lookup.ts';
import { fitsHead, type Head, type Problem, type ReadingRequest, readLabels } from './label-readings.ts';
import { isNumber, itemsOf, type Labels, maxClasses, withItemsOfLists } from './label-table.ts';
import { planScaling, type Scaling, type Scored } from './score-scale.ts';

/** What a classifier learns. */
export interface Task extends Problem, Scaling {
  /** The names of the model's outputs. */
  outputs: string[];
  /** How the rows name each output. Default: by the output's own name. */
  spellings?: string[] | undefined;
  numericLabels?: NumericLabels | undefined;
  /**
   * Set if a release up to 0.9.0 has named the classes. It read the backslashes in a list such as `['a\'b']` as text.
   */
  keepsEscapes?: true | undefined;
}

/** The task of a checkpoint. Those of earlier releases do not say how they read their labels. */
export type SavedTask = Omit<Task, 'reading'> & { reading?: Task['reading'] | undefined };

export interface TaskRequest extends Pick<ReadingRequest, 'problemType' | 'listFormat' | 'twins'> {
  labels: Labels;
  /** The labels of the sources in which no Parquet file lists the classes. Default: all labels. */
  unlistedLabels?: readonly string[];
  /** The same for `validationData`. Default: none. */
  unlistedValidationLabels?: readonly string[];
  /** The user's parameter. */
  numericLabels?: NumericLabels | undefined;
  /** Names the labels in messages, such as `column label of rows.csv`. */
  where: string;
  labelColumn: string;
  classes: string[] | undefined;
  /** The label of each training row as a number, or NaN. Default: no label is a number. */
  scores?: readonly Float32Array[];
  head: Head;
  /** Whether the job trains on any source. Otherwise it must keep the head. */
  trainsHead: boolean;
  /** Whether the job continues from a checkpoint, and so has its head already. Default: false. */
  isResumed?: boolean;
  /** The outputs of the checkpoint's model. If they fit, a job whose task is decided anew keeps their names. */
  savedOutputs?: string[] | undefined;
  /** Whether the sources differ from those for which the saved task was decided. Default: false. */
  hasNewSources?: boolean;
  /** Whether `maxRows` cuts any source of the training data. */
  isCut: boolean;
}

/**
 * Decides what a classifier learns. A job that resumes keeps its task, unless new rows have a class that it lacks.
 * @throws ProgramError if the labels have no reading, or several
 */
export function planTask(request: TaskRequest, saved: SavedTask | undefined): Task {
  const { labels, classes, head, savedOutputs = [] } = request;
  const hasNames = classes !== undefined || labels.declared.length > 0;
  const { scores = [] } = request;
  const areProbabilities = scores.every((ofSource) => ofSource.every((score) => score >= 0 && score <= 1));
  const read = (problemType = request.problemType) =>
    readLabels({ ...request, rows: labels.rows, problemType, hasNames, areProbabilities });
  if (saved !== undefined) {
    const kept = { ...saved, reading: saved.reading ?? read(saved.problemType).reading };
    const hasClasses = kept.reading === 'class' || kept.reading === 'set';
    if (!hasClasses) return kept;
    if (classes !== undefined || namesAll(kept.spellings ?? kept.outputs, withItemsOfLists(labels).found))
      return resumedTask(kept, request);
  }
  const problem = read();
  switch (problem.reading) {
    case 'score': {
      const outputs = [head.outputs, savedOutputs].find(({ length }) => length === 1) ?? [request.labelColumn];
      const rows = () => scores.values().flatMap((ofSource) => ofSource.values().map((score): Scored => [[score], 1]));
      return { ...problem, outputs, ...scalingOf(problem, outputs, rows, request) };
    }
    case 'vector': {
      const items = itemsOf(labels.found[0]!);
      const fitsBase = head.outputs.length === items.length && head.problemType === problem.problemType;
      const rows = () => labels.rows.entries().map(([label, count]): Scored => [itemsOf(label).map(Number), count]);
      const ownOutputs = savedOutputs.length === items.length ? savedOutputs : indicesOf(items);
      const outputs = classes ?? (fitsBase ? head.outputs : ownOutputs);
      return { ...problem, outputs, ...scalingOf(problem, outputs, rows, request) };
    }
    case 'class':
    case 'set': {
      const items = withItemsOfLists(labels);
      if (!request.trainsHead && head.names.length > 1) return evaluatedTask(problem, items, request);
      const fitsSaved = savedOutputs.length > 1 && namesAll(savedOutputs, items.found);
      const outputs = classes ?? (fitsSaved ? savedOutputs : classesOfLabels(items, request));
      const earlier = isDeepStrictEqual(outputs, head.names) ? head.numericLabels : undefined;
      return withNumericLabels({ ...problem, outputs }, numericLabelsOf(outputs, earlier, request));
    }
  }
}

/** Whether a label such as 1 is the name of one class, and the index of another. */
const isNameAndIndex = (label: string, names: readonly string[]) =>
  isIndexBelow(label, names.length) && names[Number(label)] !== label && names.includes(label);

/**
 * Decides whether labels are names or indices, for classes such as 1, 2 and 3.
 * @param earlier the meaning with which the head was trained. Labels that fit both meanings keep it.
 * @throws ProgramError if the labels fit both, and the classes come from a head or a file that does not say which
 */
function numericLabelsOf(
  classes: readonly string[],
  earlier: NumericLabels | undefined,
  request: TaskRequest,
): NumericLabels | undefined {
  const { labels, head, unlistedLabels = withItemsOfLists(labels).found, unlistedValidationLabels = [] } = request;
  const names = classes.map(normalizedLabel);
  if (!names.some((name) => isNameAndIndex(name, names))) return undefined;
  if (request.numericLabels !== undefined) return request.numericLabels;
  const onlyMeaningOf = (found: readonly string[]) => {
    if (unknownLabels(names, found).length > 0) return 'indices';
    const hasNegativeClass = found.includes(noLabel) && names.includes(noLabel);
    return hasNegativeClass || unknownLabels(indicesOf(names), found).length > 0 ? 'names' : undefined;
  };
  const ofTraining = onlyMeaningOf(unlistedLabels) ?? earlier;
  if (ofTraining !== undefined) return ofTraining;
  const areOwnClasses = labels.declared.length === 0 && !isDeepStrictEqual(classes, head.names);
  if (areOwnClasses) return 'names';
  const ofValidation = onlyMeaningOf(unlistedValidationLabels);
  const unclear = [...unlistedLabels, ...unlistedValidationLabels].find((label) => isNameAndIndex(label, names));
  if (ofValidation !== undefined || unclear === undefined) return ofValidation;
  const problem = `the labels in column ${request.labelColumn} may be the names of the classes ${textOf(classes)}, or their indices`;
  const asIndex = `where ${unclear} means the class ${textOf(classes[Number(unclear)])}`;
  const advice = `for names, set numericLabels: names; for indices, ${asIndex}, set numericLabels: indices`;
  throw new ProgramError('badData', `${problem}; ${advice}`);
}

const withNumericLabels = (task: Task, numericLabels: NumericLabels | undefined): Task => ({
  ...task,
  ...(numericLabels && { numericLabels }),
});

/** A checkpoint that does not record what its numeric labels mean leaves that open for the labels of new sources. */
function resumedTask(kept: Task, request: TaskRequest): Task {
  const isOpen = request.hasNewSources === true && kept.numericLabels === undefined;
  if (!isOpen && request.numericLabels === undefined) return kept;
  const head = { ...request.head, names: kept.outputs };
  return withNumericLabels(kept, numericLabelsOf(kept.outputs, undefined, { ...request, head }));
}

/** An evaluation keeps the head, and reads its labels in the way that the user or the head's training has set. */
function evaluatedTask(problem: Problem, items: Labels, request: TaskRequest): Task {
  const { classes, head, where } = request;
  const known = request.numericLabels ?? head.numericLabels;
  const outputs = classes ?? head.names;
  // This refuses labels with two meanings. What the labels only suggest is left to `planMapping`, which warns of it.
  const decided = numericLabelsOf(outputs, known, request);
  if (known !== undefined && decided !== undefined) return { ...problem, outputs, numericLabels: known };
  return { ...problem, outputs: classes ?? evaluatedClasses(outputs, items, where) };
}

function unknownLabels(classes: readonly string[], found: readonly string[]): string[] {
  const names = classes.map(normalizedLabel);
  return withoutNoLabel(found).filter((label) => classNamed(label, names) === undefined);
}

/**
 * Returns the classes of a model that is only evaluated. Labels may be their indices, unless that changes what a label
 * means: for the classes 1, 2 and 3, one row with 0 would otherwise shift all others.
 * @throws ProgramError if a label is not a class of the model
 */
export function evaluatedClasses(
  known: string[],
  { found, declared }: Pick<Labels, 'found' | 'declared'>,
  where: string,
): string[] {
  const names = known.map(normalizedLabel);
  const unknown = unknownLabels(known, found);
  const mayBeIndices = namesAll(known, found);
  if (unknown.length === 0 || (mayBeIndices && !names.some(isNumber))) return known;
  const problem = `${where} has ${textOf(unknown)}, but the model has the classes ${textOf(known)}`;
  const asIndices = mayBeIndices ? `; if the labels count these classes from 0, set ${classesLine(known)}` : '';
  throw new ProgramError('badData', `${problem}; ${evaluationAdvice(known, declared)}${asIndices}`);
}

function scalingOf(
  { problemType }: Problem,
  outputs: string[],
  rows: () => IteratorObject<Scored>,
  { head, where, trainsHead }: TaskRequest,
): Scaling {
  if (!trainsHead) return {};
  if (problemType === 'regression') return planScaling(outputs, rows, head, where);
  return head.scale ? { hasNewHead: true } : {};
}

/** Whether each label is the name of a class, or else each is the index of one. */
export function namesAll(classes: readonly string[], found: readonly string[]): boolean {
  return [classes, indicesOf(classes)].some((names) => unknownLabels(names, found).length === 0);
}

/** Datasets such as SNLI have a few rows with the label -1. Many such rows may be a class, as in -1, 0 and 1. */
const maxUnlabelledShare = 0.05;

/**
 * Returns the class names in label order. If the base model's head fits the labels, its classes are returned, so that
 * the head is kept.
 * @throws ProgramError if the labels do not look like classes
 */
function classesOfLabels({ found, rows, declared, lists }: Labels, request: TaskRequest): string[] {
  const { where, head, isCut, numericLabels } = request;
  const refuse = (problem: string, advice: string) => new ProgramError('badData', `${where} ${problem}; ${advice}`);
  const labelled = withoutNoLabel(found);
  const { names: known } = head;
  const keepsHead = known.length > 1 && (numericLabels === 'indices' || fitsHead(head, found, false));
  if (declared.length === 0 && keepsHead) return known;
  const composed = new Set(declared.map((name) => name.normalize()));
  const undeclared = labelled.filter((label) => !composed.has(label.normalize()));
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
  if (own.length > maxClasses)
    throw refuse(`has more than ${formatInteger(maxClasses)} classes`, 'set labelColumn to the column of the classes');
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
  if (known.length > 0 && fitsHead(head, own, declared.length === 0)) return known;
  refuseLostHead(request, labelled, own, declared.length === 0);
  return own;
}

/**
 * Throws ProgramError if labels that do not fit a head of Hayate's share a name or an index with it. They may then be
 * meant for that head, and a misspelled label must not discard what an earlier stage has learned.
 * @param own the classes of a new head
 */
export function refuseLostHead(
  { head, where, isResumed }: Pick<TaskRequest, 'head' | 'where' | 'isResumed'>,
  labels: readonly string[],
  own: readonly string[],
  mayBeIndices: boolean,
): void {
  const { names: known } = head;
  if (isResumed || !head.isOwn || known.length < 2 || head.problemType === 'regression') return;
  const meanings = mayBeIndices ? [known, indicesOf(known)] : [known];
  const [unknown] = meanings.map((names) => unknownLabels(names, labels)).sort((a, b) => a.length - b.length);
  if (unknown!.length === labels.length) return;
  const problem = `${where} has the classes ${textOf(own)}, but the model's trained head has ${textOf(known)}`;
  const correction = unknown!.length > 0 ? `correct ${textOf(unknown)} and ` : '';
  const advice = `to keep that head, ${correction}set ${classesLine(known)}; to train a new head, set ${classesLine(own)}`;
  throw new ProgramError('badData', `${problem}; ${advice}`);
}
