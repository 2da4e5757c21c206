import { ProgramError, textOf } from '../../errors/program-error.ts';
import { describeClasses } from '../dataset-info.ts';
import { type LabelMapping, labelLookup, noClass } from './label-lookup.ts';
import { itemsOf, numbersOf } from './label-table.ts';
import type { Task } from './task.ts';

/* Turns the labels of one data source into the targets of the model, as the data plan says. */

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
  /** Converts the number of rows with each label to the number of rows of each class. Undefined without classes. */
  classSizes?: (labelSizes: Uint32Array) => number[];
}

/** The names by which the rows call the task's outputs. */
export const classesOf = ({ outputs, spellings = outputs }: Task): string[] => spellings;

/** @param mapping the source's mapping, which the plan has if the labels are classes */
export function targetsOf(task: Task, labels: readonly string[], mapping: LabelMapping | undefined): Targets {
  const classes = classesOf(task);
  const isRegression = task.problemType === 'regression';
  switch (task.reading) {
    case 'class':
      return classTargets(classes, classIndicesOf(classes, labels, mapping!));
    case 'set':
      return setTargets(classes, classIndicesOf(classes, labels, mapping!));
    case 'score':
      return scoreTargets(isRegression);
    case 'vector':
      return vectorTargets(classes, labels, isRegression);
  }
}

/** Returns, for each label, the indices of its classes. */
function classIndicesOf(classes: readonly string[], labels: readonly string[], mapping: LabelMapping): number[][] {
  const lookUp = labelLookup(classes, mapping);
  const indexOf = (item: string) => {
    const index = lookUp(item);
    if (index !== undefined) return index;
    const problem = `this worker's data has the label ${textOf(item)}, which that of rank 0 lacks`;
    throw new ProgramError('badData', `${problem}; give all workers the same files`);
  };
  return labels.map((label) => itemsOf(label).map(indexOf));
}

const never = () => false;

function withClasses(classes: readonly string[], indices: readonly (readonly number[])[], note = '') {
  const classSizes = (labelSizes: Uint32Array) => {
    const sizes = classes.map(() => 0);
    for (const [label, ofLabel] of indices.entries())
      for (const index of new Set(ofLabel)) if (index !== noClass) sizes[index]! += labelSizes[label]!;
    return sizes;
  };
  return { classSizes, describe: (labelSizes: Uint32Array) => note + describeClasses(classes, classSizes(labelSizes)) };
}

function classTargets(classes: readonly string[], indices: number[][]): Targets {
  const isUnlabelled = (label: number) => indices[label]![0] === noClass;
  return { size: 1, array: Int32Array, isUnlabelled, of: (label) => indices[label]!, ...withClasses(classes, indices) };
}

const severalLabels = 'several labels per row, of ';

function setTargets(classes: readonly string[], indices: number[][]): Targets {
  // A row whose only label is -1 has not been labelled. An empty list means that none of the classes applies.
  const isUnlabelled = (label: number) =>
    indices[label]!.length > 0 && indices[label]!.every((index) => index === noClass);
  const of = (label: number) => classes.map((_, index) => Number(indices[label]!.includes(index)));
  return {
    size: classes.length,
    array: Float32Array,
    isUnlabelled,
    of,
    ...withClasses(classes, indices, severalLabels),
  };
}

export const rounded = (value: number) => Number(value.toPrecision(4));

function scoreTargets(isRegression: boolean): Targets {
  const describe = (_: unknown, scores: Float32Array) => {
    const least = scores.reduce((a, b) => Math.min(a, b), Infinity);
    const most = scores.reduce((a, b) => Math.max(a, b), -Infinity);
    return `${isRegression ? 'a regression on scores' : 'one logit, for labels'} from ${rounded(least)} to ${rounded(most)}`;
  };
  return { size: 1, array: Float32Array, isUnlabelled: never, of: (_, score) => [score], describe };
}

function vectorTargets(classes: readonly string[], labels: readonly string[], isRegression: boolean): Targets {
  const size = classes.length;
  const targets = { size, array: Float32Array, isUnlabelled: never, of: (label: number) => numbersOf(labels[label]!) };
  if (isRegression) return { ...targets, describe: () => `a regression on ${size} scores per row` };
  const indices = labels.map((label) => numbersOf(label).flatMap((value, at) => (value > 0.5 ? at : [])));
  return { ...targets, ...withClasses(classes, indices, severalLabels) };
}
