import { isDeepStrictEqual } from 'node:util';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { formatInteger, formatPercent } from '../../format.ts';
import type { NumericLabels, ScoreScale } from '../../program/pretrained.ts';
import { areIndices, evaluationAdvice, indicesOf, noLabel, withoutNoLabel } from './class-labels.ts';
import { classesLine, classNamed, normalizedLabel, refuseAlikeClasses } from './class-names.ts';
import { fitsHead, type Head, type Problem, type ReadingRequest, readLabels } from './label-readings.ts';
import { isNumber, itemsOf, type Labels, maxClasses, withItemsOfLists } from './label-table.ts';

/** What a classifier learns. */
export interface Task extends Problem {
  /** The names of the model's outputs. */
  outputs: string[];
  /** How the rows name each output. Default: by the output's own name. */
  spellings?: string[] | undefined;
  numericLabels?: NumericLabels | undefined;
  /** Set for a regression whose head learns standardized scores. */
  scale?: ScoreScale | undefined;
  /** Set if the base model's head has learned scores of another size. */
  hasNewHead?: true | undefined;
}

/** The task of a checkpoint. Those of earlier releases do not say how they read their labels. */
export type SavedTask = Omit<Task, 'reading'> & { reading?: Task['reading'] | undefined };

export interface TaskRequest extends Pick<ReadingRequest, 'problemType' | 'listFormat' | 'twins'> {
  labels: Labels;
  /** The labels of the sources in which no Parquet file lists the classes. Default: all labels. */
  unlistedLabels?: readonly string[];
  /** Names the labels in messages, such as `column label of rows.csv`. */
  where: string;
  labelColumn: string;
  classes: string[] | undefined;
  /** The label of each training row as a number, or NaN. Default: no label is a number. */
  scores?: readonly Float32Array[];
  /** `scale` is set if an earlier job has trained the head on standardized scores. */
  head: Head & { hasBias: boolean; scale?: ScoreScale | undefined; numericLabels?: NumericLabels | undefined };
  /** Whether the job trains no step, and so must keep the head. Default: false. */
  onlyEvaluates?: boolean;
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
  const { scores = [] } = request;
  const areProbabilities = scores.every((ofSource) => ofSource.every((score) => score >= 0 && score <= 1));
  const read = (problemType = request.problemType) =>
    readLabels({ ...request, rows: labels.rows, problemType, hasNames, areProbabilities });
  if (saved !== undefined) {
    const kept = { ...saved, reading: saved.reading ?? read(saved.problemType).reading };
    const hasClasses = kept.reading === 'class' || kept.reading === 'set';
    if (
      !hasClasses ||
      classes !== undefined ||
      namesAll(kept.spellings ?? kept.outputs, withItemsOfLists(labels).found)
    )
      return kept;
  }
  const problem = read();
  switch (problem.reading) {
    case 'score': {
      const outputs = head.outputs.length === 1 ? head.outputs : [request.labelColumn];
      const rows = () => scores.values().flatMap((ofSource) => ofSource.values().map((score): Scored => [[score], 1]));
      return { ...problem, outputs, ...scaleOf(problem, rows, request) };
    }
    case 'vector': {
      const items = itemsOf(labels.found[0]!);
      const fitsBase = head.outputs.length === items.length && head.problemType === problem.problemType;
      const rows = () => labels.rows.entries().map(([label, count]): Scored => [itemsOf(label).map(Number), count]);
      return {
        ...problem,
        outputs: classes ?? (fitsBase ? head.outputs : indicesOf(items)),
        ...scaleOf(problem, rows, request),
      };
    }
    case 'class':
    case 'set': {
      const items = withItemsOfLists(labels);
      if (request.onlyEvaluates && head.names.length > 1) {
        const { names, numericLabels } = head;
        const outputs = classes ?? (numericLabels ? names : evaluatedClasses(names, items, request.where));
        return { ...problem, outputs, ...(numericLabels && { numericLabels }) };
      }
      const outputs = classes ?? classesOfLabels(items, request);
      const numericLabels = numericLabelsOf(outputs, request.unlistedLabels ?? items.found, head);
      return { ...problem, outputs, ...(numericLabels && { numericLabels }) };
    }
  }
}

/**
 * Decides whether labels are names or indices, for classes such as 1, 2 and 3. If the labels fit both meanings, they
 * keep the one with which the head was trained.
 */
function numericLabelsOf(classes: readonly string[], found: readonly string[], head: TaskRequest['head']) {
  const names = classes.map(normalizedLabel);
  const indices = indicesOf(names);
  if (!indices.some((index, at) => names[at] !== index && names.includes(index))) return undefined;
  const earlier = isDeepStrictEqual(classes, head.names) ? head.numericLabels : undefined;
  if (found.length === 0) return earlier;
  const mayBeNames = unknownLabels(names, found).length === 0;
  const mayBeIndices = unknownLabels(indices, found).length === 0;
  if (mayBeNames && mayBeIndices) return earlier ?? 'names';
  return mayBeNames ? 'names' : 'indices';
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

/** The scores of a label, and its number of rows. */
type Scored = [scores: number[], rows: number];

/** A head starts near 0, and reaches scores of up to this size within an ordinary job. */
const maxPlainScore = 10;

/**
 * Returns the mean and the deviation of each output, if some scores are too large for a head to reach. A trained head
 * is kept only if it has learned scores of about the same size.
 * @throws ProgramError if the head has no bias to reach the mean with
 */
function scaleOf(
  { problemType }: Problem,
  rows: () => IteratorObject<Scored>,
  { head, where, onlyEvaluates }: TaskRequest,
): Pick<Task, 'scale' | 'hasNewHead'> {
  if (onlyEvaluates) return {};
  const isLarge = ([scores]: Scored) => scores.some((score) => Math.abs(score) > maxPlainScore);
  if (problemType !== 'regression' || !rows().some(isLarge)) return head.scale ? { hasNewHead: true } : {};
  const [[first]] = rows().take(1).toArray() as [Scored];
  const total = rows().reduce((sum, [, count]) => sum + count, 0);
  const meanOf = (valueOf: (scores: number[]) => number) =>
    rows().reduce((sum, [scores, count]) => sum + count * valueOf(scores), 0) / total;
  const means = first.map((_, at) => meanOf((scores) => scores[at]!));
  const deviations = means.map((mean, at) => Math.sqrt(meanOf((scores) => (scores[at]! - mean) ** 2)) || 1);
  // A label that is no number is refused later, with the name of its source.
  if (!means.every(Number.isFinite)) return {};
  const far = means
    .find((mean, at) => !head.hasBias && Math.abs(mean) > maxPlainScore * deviations[at]!)
    ?.toPrecision(4);
  if (far !== undefined) {
    const problem = `${where} has scores that vary little around ${Number(far)}, which a decoder's head cannot reach without a bias`;
    throw new ProgramError('badData', `${problem}; subtract ${Number(far)} from them, and add it to the predictions`);
  }
  const scale = { means: head.hasBias ? means : means.map(() => 0), deviations };
  const isWithinReach = (deviation: number, at: number) => {
    const ratio = head.scale!.deviations[at]! / deviation;
    const distance = Math.abs(head.scale!.means[at]! - scale.means[at]!) / deviation;
    return Math.max(ratio, 1 / ratio, distance) <= maxPlainScore;
  };
  return head.scale && deviations.every(isWithinReach) ? { scale } : { scale, hasNewHead: true };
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
function classesOfLabels({ found, rows, declared, lists }: Labels, { where, head, isCut }: TaskRequest): string[] {
  const refuse = (problem: string, advice: string) => new ProgramError('badData', `${where} ${problem}; ${advice}`);
  const labelled = withoutNoLabel(found);
  const { names: known } = head;
  if (declared.length === 0 && known.length > 0 && fitsHead(head, found, false)) return known;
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
  return known.length > 0 && fitsHead(head, own, declared.length === 0) ? known : own;
}
