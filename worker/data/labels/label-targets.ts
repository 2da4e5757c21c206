import { ProgramError, textOf } from '../../errors/program-error.ts';
import { describeClasses } from '../dataset-info.ts';
import { type LabelRequest, mapLabels } from './class-labels.ts';
import type { Problem } from './label-readings.ts';
import { anyScore, isClass, isList, isNumber, itemsOf } from './label-table.ts';

/* Turns the labels of one data source into the targets of the model, by the reading of the training data. */

/** What a classifier should output for the rows of a source. */
export interface Targets {
  /** The number of values of a target. */
  size: number;
  /** Class indices are integers, and all other targets are floats. */
  array: typeof Int32Array | typeof Float32Array;
  /** Whether the rows with this index in the source's labels are dropped, because they have no class. */
  isUnlabelled: (label: number) => boolean;
  of: (label: number, score: number) => ArrayLike<number>;
  /** Describes the selected rows for the summary. `sizes` has the number of rows with each of the source's labels. */
  describe: (sizes: Uint32Array, scores: Float32Array) => string;
  /** What had to be assumed. The job warns of each entry. */
  doubts: string[];
  /** Converts the number of rows with each label to the number of rows of each class. Undefined without classes. */
  classSizes?: (labelSizes: Uint32Array) => number[];
}

type Request = LabelRequest & Problem & { scores: Float32Array };

/** @throws ProgramError if a label does not fit the reading */
export function targetsOf(request: Request): Targets {
  switch (request.reading) {
    case 'class':
      return classTargets(request);
    case 'set':
      return setTargets(request);
    case 'score':
      return scoreTargets(request);
    case 'vector':
      return vectorTargets(request);
  }
}

/** Throws ProgramError unless all labels of the source pass `fits`. */
function requireLabels(
  request: Request,
  fits: (label: string) => boolean,
  expected: string,
  advice = 'correct it',
): void {
  const label = request.source.labels.find((each) => !fits(each));
  if (label === undefined) return;
  const shown = label === anyScore ? 'a fraction' : textOf(isList(label) ? itemsOf(label) : label);
  const problem = `column ${request.labelColumn} of the ${request.name} has ${shown}, and not ${expected}`;
  throw new ProgramError('badData', `${problem}; ${advice}`);
}

const never = () => false;

/** @param classesOf for each label, the indices of its classes */
function withClasses({ classes }: Request, classesOf: readonly (readonly number[])[], note = '') {
  const classSizes = (labelSizes: Uint32Array) => {
    const sizes = classes.map(() => 0);
    for (const [label, indices] of classesOf.entries())
      for (const index of new Set(indices)) if (index >= 0) sizes[index]! += labelSizes[label]!;
    return sizes;
  };
  return { classSizes, describe: (labelSizes: Uint32Array) => note + describeClasses(classes, classSizes(labelSizes)) };
}

function classTargets(request: Request): Targets {
  requireLabels(request, isClass, 'a class like the training data', 'correct it, or set problemType');
  const { classOf, doubts } = mapLabels(request);
  const isUnlabelled = (label: number) => classOf[label]! < 0;
  const classes = withClasses(
    request,
    classOf.map((index) => [index]),
  );
  return { size: 1, array: Int32Array, isUnlabelled, of: (label) => [classOf[label]!], doubts, ...classes };
}

const severalLabels = 'several labels per row, of ';

function setTargets(request: Request): Targets {
  const { classes, source } = request;
  requireLabels(request, (label) => label !== anyScore, 'a list of classes');
  const lists = source.labels.map(itemsOf);
  const items = [...new Set(lists.flat())];
  const { classOf, doubts } = mapLabels({ ...request, source: { ...source, labels: items } });
  const indexOf = new Map(items.map((item, at) => [item, classOf[at]!]));
  const classesOf = lists.map((list) => list.map((item) => indexOf.get(item)!));
  // A row whose only label is -1 has not been labelled. An empty list means that none of the classes applies.
  const isUnlabelled = (label: number) => classesOf[label]!.length > 0 && classesOf[label]!.every((index) => index < 0);
  const of = (label: number) => classes.map((_, index) => Number(classesOf[label]!.includes(index)));
  return {
    size: classes.length,
    array: Float32Array,
    isUnlabelled,
    of,
    doubts,
    ...withClasses(request, classesOf, severalLabels),
  };
}

const isProbability = (value: number) => value >= 0 && value <= 1;
const rounded = (value: number) => Number(value.toPrecision(4));

function scoreTargets(request: Request): Targets {
  const isRegression = request.problemType === 'regression';
  requireLabels(
    request,
    (label) => label === anyScore || (isNumber(label) && Math.abs(Number(label)) < 2 ** 127),
    'a number',
  );
  const outside = isRegression ? undefined : request.scores.find((score) => !isProbability(score));
  if (outside !== undefined) {
    const problem = `column ${request.labelColumn} of the ${request.name} has ${rounded(outside)}, and not a probability`;
    throw new ProgramError('badData', `${problem}; correct it, or set problemType: regression`);
  }
  const describe = (_: unknown, scores: Float32Array) => {
    const least = scores.reduce((a, b) => Math.min(a, b), Infinity);
    const most = scores.reduce((a, b) => Math.max(a, b), -Infinity);
    return `${isRegression ? 'a regression on scores' : 'one logit, for labels'} from ${rounded(least)} to ${rounded(most)}`;
  };
  return { size: 1, array: Float32Array, isUnlabelled: never, of: (_, score) => [score], describe, doubts: [] };
}

const flags = new Map([
  ['true', 1],
  ['false', 0],
]);
const numbersOf = (label: string) =>
  itemsOf(label).map((item) => flags.get(item.toLowerCase()) ?? (isNumber(item) ? Number(item) : Number.NaN));

function vectorTargets(request: Request): Targets {
  const { classes, source, areClassesGiven } = request;
  const size = classes.length;
  const isRegression = request.problemType === 'regression';
  const isValid = isRegression ? (value: number) => Number.isFinite(Math.fround(value)) : isProbability;
  const fits = (label: string) => isList(label) && numbersOf(label).length === size && numbersOf(label).every(isValid);
  const expected = `a list of ${size} numbers${isRegression ? '' : ' from 0 to 1'}`;
  requireLabels(
    request,
    fits,
    expected,
    areClassesGiven ? 'correct it, or give classes a name for each number' : undefined,
  );
  const of = (label: number) => numbersOf(source.labels[label]!);
  const targets = { size, array: Float32Array, isUnlabelled: never, of, doubts: [] };
  if (isRegression) return { ...targets, describe: () => `a regression on ${size} scores per row` };
  const classesOf = source.labels.map((label) => numbersOf(label).flatMap((value, at) => (value > 0.5 ? at : [])));
  return { ...targets, ...withClasses(request, classesOf, severalLabels) };
}
