import { ProgramError, textOf } from '../../errors/program-error.ts';
import { type LabelRequest, planMapping } from './class-labels.ts';
import { type LabelMapping, labelLookup, noClass } from './label-lookup.ts';
import type { Problem } from './label-readings.ts';
import { anyScore, isClass, isList, isNumber, itemsOf, numbersOf } from './label-table.ts';
import { rounded } from './label-targets.ts';

/* Decides whether, and how, the labels of one source fit the task. */

type Request = LabelRequest & Problem & { scores: Float32Array };

interface PlannedLabels {
  /** Set if the labels are classes. */
  mapping?: LabelMapping;
  /** What had to be assumed. The job warns of each entry. */
  doubts: string[];
}

/**
 * @param kept the source's mapping in the checkpoint
 * @throws ProgramError if a label does not fit the task
 */
export function planLabels(request: Request, kept: LabelMapping | undefined): PlannedLabels {
  switch (request.reading) {
    case 'class':
      requireLabels(request, isClass, 'a class like the training data', 'correct it, or set problemType');
      return planClasses(request, kept);
    case 'set':
      requireLabels(request, (label) => label !== anyScore, 'a list of classes');
      return planClasses(request, kept);
    case 'score':
      requireScores(request);
      return { doubts: [] };
    case 'vector':
      requireVectors(request);
      return { doubts: [] };
  }
}

const refusal = ({ labelColumn, name }: Request, problem: string, advice: string) =>
  new ProgramError('badData', `column ${labelColumn} of the ${name} ${problem}; ${advice}`);

/** Throws ProgramError unless all labels of the source pass `fits`. */
function requireLabels(request: Request, fits: (label: string) => boolean, expected: string, advice = 'correct it') {
  const label = request.source.labels.find((each) => !fits(each));
  if (label === undefined) return;
  const shown = label === anyScore ? 'a fraction' : textOf(isList(label) ? itemsOf(label) : label);
  throw refusal(request, `has ${shown}, and not ${expected}`, advice);
}

function planClasses(request: Request, kept: LabelMapping | undefined): PlannedLabels {
  const { classes, source } = request;
  const lists = source.labels.map(itemsOf);
  const items = [...new Set(lists.flat())];
  const planned = planMapping({ ...request, source: { ...source, labels: items } }, kept);
  const classOf = labelLookup(classes, planned.mapping);
  const isUnlabelled = (list: string[]) => list.length > 0 && list.every((item) => classOf(item) === noClass);
  if (lists.length > 0 && lists.every(isUnlabelled))
    throw refusal(request, 'has only -1, which means no label', 'use a split that has labels');
  return planned;
}

const isProbability = (value: number) => value >= 0 && value <= 1;

function requireScores(request: Request): void {
  const isScore = (label: string) => label === anyScore || (isNumber(label) && Math.abs(Number(label)) < 2 ** 127);
  requireLabels(request, isScore, 'a number');
  if (request.problemType === 'regression') return;
  const outside = request.scores.find((score) => !isProbability(score));
  if (outside === undefined) return;
  const problem = `has ${rounded(outside)}, and not a probability`;
  throw refusal(request, problem, 'correct it, or set problemType: regression');
}

function requireVectors(request: Request): void {
  const size = request.classes.length;
  const isRegression = request.problemType === 'regression';
  const isValid = isRegression ? (value: number) => Number.isFinite(Math.fround(value)) : isProbability;
  const fits = (label: string) => isList(label) && numbersOf(label).length === size && numbersOf(label).every(isValid);
  const expected = `a list of ${size} numbers${isRegression ? '' : ' from 0 to 1'}`;
  const advice = request.areClassesGiven ? 'correct it, or give classes a name for each number' : undefined;
  requireLabels(request, fits, expected, advice);
}
