import { ProgramError, textOf } from '../../errors/program-error.ts';
import type { NumericLabels, ProblemType, ScoreScale } from '../../program/pretrained.ts';
import { areIndices, withoutNoLabel } from './class-labels.ts';
import { classesLine, classNamed, normalizedLabel } from './class-names.ts';
import { anyScore, isClass, isFraction, isList, isNumber, itemsOf, tokenLabelsError } from './label-table.ts';

/* Decides from all labels of the training data what a classifier of texts is asked to do. */

/**
 * - `class`: one class, by its name or index.
 * - `score`: one number, which the model's only output learns.
 * - `set`: a list of any number of classes.
 * - `vector`: a list with a number for each output of the model.
 */
export type Reading = 'class' | 'score' | 'set' | 'vector';

export interface Problem {
  problemType: ProblemType;
  reading: Reading;
}

export const listFormats = ['indices', 'multi-hot'] as const;

/** The trained head of the base model. Both lists are empty if it has none. */
export interface Head {
  outputs: string[];
  /** Empty if the outputs have only placeholders such as `LABEL_0`. */
  names: string[];
  problemType: unknown;
  hasBias: boolean;
  /** Whether a job of Hayate has trained it. */
  isOwn: boolean;
  /** Set if that job has trained it on standardized scores. */
  scale?: ScoreScale | undefined;
  numericLabels?: NumericLabels | undefined;
}

export interface ReadingRequest {
  /** The number of rows with each label. */
  rows: ReadonlyMap<string, number>;
  /** Whether all labels that are numbers lie from 0 to 1. */
  areProbabilities: boolean;
  /** Two labels that spell one number differently, if there are any. */
  twins: readonly string[] | undefined;
  /** Names the labels in messages. */
  where: string;
  problemType: ProblemType | undefined;
  listFormat: (typeof listFormats)[number] | undefined;
  /** Whether the user or a Parquet file has named the classes. */
  hasNames: boolean;
  head: Head;
}

interface Facts extends ReadingRequest {
  /** The labels that are names or whole numbers. */
  values: string[];
  hasFractions: boolean;
  /** Whether every label is a single number, and no name. */
  areNumbers: boolean;
  /** The items of each label. Undefined if no label is a list. */
  lists: string[][] | undefined;
}

/** The two halves of a refusal: what the column has, and the line for each reading. */
type Refusal = [problem: string, advice: string];

interface Rule {
  /** The condition in words, by which the tests name the rule. */
  when: string;
  /** Returns a falsy value if the rule does not apply. */
  read: (facts: Facts) => Problem | Refusal | false | undefined;
}

const singleLabel = 'single_label_classification';
const multiLabel = 'multi_label_classification';
const oneClass: Problem = { problemType: singleLabel, reading: 'class' };
const severalClasses: Problem = { problemType: multiLabel, reading: 'set' };
const flags: Problem = { problemType: multiLabel, reading: 'vector' };
const oneLogit: Problem = { problemType: multiLabel, reading: 'score' };
const regression = (lists: unknown): Problem => ({ problemType: 'regression', reading: lists ? 'vector' : 'score' });

const forClasses = `for classes, set problemType: ${singleLabel}`;
const classesOrScores = `${forClasses}; for scores, set problemType: regression`;
const asLists = `for several labels, write each row's as a list, such as ["a", "b"]`;

/** The first rule that applies decides. */
export const labelRules: readonly Rule[] = [
  { when: 'you have set `problemType` or `listFormat`', read: readStated },
  {
    when: '`classes` or a Parquet file names the classes',
    read: ({ hasNames, hasFractions, lists }) => hasNames && !hasFractions && !lists && oneClass,
  },
  {
    when: 'a trained regression has an output for each number of a label',
    read({ head, areNumbers, lists }) {
      const fits = lists?.every((items) => items.length === head.outputs.length && items.every(isNumber));
      return (
        head.problemType === 'regression' && (fits ?? (areNumbers && head.outputs.length === 1)) && regression(lists)
      );
    },
  },
  {
    when: 'a trained head has one logit, and the labels are numbers from 0 to 1',
    read: ({ head, areNumbers, areProbabilities }) =>
      head.outputs.length === 1 && areNumbers && areProbabilities && oneLogit,
  },
  {
    when: 'a trained head has one logit, and the labels are other whole numbers',
    read: ({ head, areNumbers, hasFractions, values }) =>
      head.outputs.length === 1 &&
      !values.includes('-100') &&
      areNumbers &&
      !hasFractions && [
        `has ${textOf(values)}, but the model has one output`,
        `to train that output on them, set problemType: regression; to give the model a new head, set problemType: ${singleLabel}`,
      ],
  },
  {
    when: 'a trained head names every label, or has as many classes as there are indices',
    read({ head, rows, lists }) {
      const items = [...new Set(rows.keys().flatMap(itemsOf))];
      const hasIndices = (!lists || head.problemType === multiLabel) && !lists?.every((each) => each.every(isFlag));
      return fitsHead(head, items, hasIndices) && (lists ? severalClasses : oneClass);
    },
  },
  {
    when: 'numbers have another spelling, such as `"1,05"` or `35%`',
    read({ values }) {
      const spelled = values.find(isSpelledNumber);
      const advice = `for scores, write them with a decimal point and without a unit; ${forClasses}`;
      return (
        spelled !== undefined &&
        values.filter((label) => isNumber(label) || isSpelledNumber(label)).length >=
          minNumberShare * values.length && [
          `has ${textOf(spelled)}, which may be a number`,
          /[, ]/.test(spelled) ? `${advice}; ${asLists}` : advice,
        ]
      );
    },
  },
  {
    when: 'two strings are one number, such as `"1.1"` and `"1.10"`',
    read: ({ twins, areNumbers }) =>
      areNumbers &&
      twins && [`has ${twins.map((each) => textOf(each)).join(' and ')}, which are one number`, classesOrScores],
  },
  { when: '`NA` or -100 is among the numbers of classes', read: refuseMissingLabels },
  {
    when: 'over 50 whole numbers are not consecutive, and a third of them occur once',
    read({ areNumbers, hasFractions, values, rows }) {
      if (!areNumbers || hasFractions || values.length <= maxPlainClasses) return false;
      const numbers = withoutNoLabel(values)
        .map(Number)
        .toSorted((a, b) => a - b);
      const hasGaps = numbers.at(-1)! - numbers[0]! >= numbers.length;
      const single = values.filter((label) => rows.get(label) === 1).length;
      return (
        hasGaps &&
        3 * single >= values.length && [
          `has ${values.length} whole numbers, of which ${single} occur once`,
          classesOrScores,
        ]
      );
    },
  },
  {
    when: 'a label may be several, such as `[tax, law]`, or `tax,law` beside `tax` and `law`',
    read({ values, lists }) {
      const joined = lists ? undefined : findJoinedLabel(values);
      const advice = `${asLists}; for one class, set problemType: ${singleLabel}`;
      return joined !== undefined && [`has ${textOf(joined)}, which may be several labels`, advice];
    },
  },
  {
    when: 'lists may be scores or flags, such as `[0.5, 2]`, `[4, 2]` or `[1, 0]`, with the same length in all rows',
    read: refuseUnclearLists,
  },
  { when: 'the labels are lists', read: (facts) => facts.lists && readLists(facts) },
  {
    when: 'some labels have a fraction',
    read({ hasFractions, areNumbers, values }) {
      if (!hasFractions) return false;
      if (areNumbers) return regression(false);
      const name = values.find((label) => !isNumber(label)) ?? values[0];
      return [
        `has fractions, and also the class ${textOf(name)}`,
        `if all are classes, set problemType: ${singleLabel}; if all are scores, set problemType: regression`,
      ];
    },
  },
  { when: 'the labels are names or whole numbers', read: () => oneClass },
];

/** @throws ProgramError if the labels have no reading, or several */
export function readLabels(request: ReadingRequest): Problem {
  const labels = [...request.rows.keys()];
  const values = labels.filter(isClass);
  const lists = labels.some(isList) ? labels.map(itemsOf) : undefined;
  const areNumbers = !request.hasNames && !lists && values.every(isNumber);
  const facts = { ...request, values, lists, areNumbers, hasFractions: labels.includes(anyScore) };
  const result =
    refuseMixedLabels(facts) ||
    labelRules
      .values()
      .map(({ read }) => read(facts))
      .find(Boolean);
  if (Array.isArray(result)) throw new ProgramError('badData', `${request.where} ${result.join('; ')}`);
  return result as Problem;
}

/** Whether a head of classes names every label. Labels that are indices need a head with as many classes. */
export function fitsHead(
  { names, outputs, problemType }: Head,
  labels: readonly string[],
  takesIndices = true,
): boolean {
  const labelled = withoutNoLabel(labels);
  if (outputs.length < 2 || problemType === 'regression' || labelled.length === 0) return false;
  const known = names.map(normalizedLabel);
  if (labelled.every((label) => classNamed(label, known) !== undefined)) return true;
  return takesIndices && labelled.length === outputs.length && areIndices(labelled);
}

function refuseMixedLabels({ lists, values, hasFractions, problemType, listFormat }: Facts): Refusal | false {
  if (!lists) return listFormat !== undefined && ['has no lists', 'remove listFormat'];
  if (problemType === singleLabel) return ['has lists, but a row can have only one class', 'remove problemType'];
  const advice = `write every label as a list${hasFractions ? '' : `, or set problemType: ${multiLabel}`}`;
  const isMixed = hasFractions || (values.length > 0 && problemType !== multiLabel);
  return isMixed && ['has lists in some rows, and single values in others', advice];
}

function readStated(facts: Facts): Problem | Refusal | false {
  const { problemType, listFormat, lists, values, rows } = facts;
  if (problemType === singleLabel) return oneClass;
  if (problemType === 'regression') return regression(lists);
  if (listFormat !== undefined) return listFormat === 'indices' ? severalClasses : flags;
  if (problemType === undefined) return false;
  if (lists) return hasScores(lists) ? flags : refuseUnclearLists(facts) || readLists(facts);
  if (facts.areNumbers && facts.areProbabilities) return oneLogit;
  if (facts.hasFractions)
    return ['has fractions, and labels outside 0 to 1', `scale them, or set problemType: regression; ${asLists}`];
  // Without this refusal, `tax,law` would be a class of its own, beside `tax`, `law` and `law,tax`.
  const joinsWords = (label: string) => label.includes(' ') && label.split(' ').every((word) => rows.has(word));
  const joined = facts.hasNames ? undefined : values.find((label) => /[,;|]/.test(label) || joinsWords(label));
  if (joined === undefined) return severalClasses;
  const advice = `write each row's labels as a list, such as ["a", "b"]; if this text is one class, set classes`;
  return [`has ${textOf(joined)}, which looks like several labels joined in a text`, advice];
}

/** Up to this many whole numbers are classes, however rare they are. */
const maxPlainClasses = 50;

/** Labels are taken for numbers if this share of them is, so that a few stray values do not make them classes. */
const minNumberShare = 0.9;

/** Whether a label is a number with a comma, spaces, a percent sign, a currency or a typographic minus. */
function isSpelledNumber(label: string): boolean {
  const isVersion = /^[\d.]+$/.test(label);
  return !isNumber(label) && !isVersion && /^[-+−\p{Sc}\s]{0,3}\d[\d\s.,']*[%\p{Sc}]?$/u.test(label);
}

/** Returns a label that is written like a list, or whose parts occur in other labels, one of them alone. */
function findJoinedLabel(labels: readonly string[]): string | undefined {
  const isEnclosed = (label: string) => ['[]', '()', '{}'].includes(label[0]! + label.at(-1));
  const partsOf = (label: string) =>
    label
      .replaceAll(/[[\]()'"]/g, '')
      .split(isEnclosed(label) ? /[,;| ]/ : /[,;|]/)
      .map((part) => part.trim());
  const parts = labels.map(partsOf);
  const alone = new Set(parts.filter(({ length }) => length === 1).flat());
  const uses = Map.groupBy(parts.flat(), (part) => part);
  const joins = (ofLabel: string[]) =>
    ofLabel.length > 1 &&
    ofLabel.some((part) => alone.has(part)) &&
    ofLabel.every((part) => uses.get(part)!.length > 1);
  return labels.find((label, at) => joins(parts[at]!) || (isEnclosed(label) && label.includes(',')));
}

/** How R, pandas, spreadsheets and PyTorch write a missing label, or a formula that has failed. */
const missingLabel = /^(NA|#?N\/A|NaN|<NA>|null|None|-100|#(DIV\/0|NULL|NUM|REF|VALUE)!|#NAME\?)$/i;

function refuseMissingLabels(facts: Facts): Refusal | false {
  const { values, rows, hasFractions, lists } = facts;
  const { missing = [], others = [] } = Object.groupBy(values, (label) =>
    missingLabel.test(label) ? 'missing' : 'others',
  );
  const areNumbered = others.length > 1 && others.every((label) => /^(-1|\d+)$/.test(label));
  if (lists?.some((items) => items.includes('-100')) && !oftenRepeat(facts))
    return [
      'has -100 in a list, which may mean no label, or be a class',
      'remove it from the lists, or to train it, set listFormat: indices',
    ];
  if (missing.length === 0 || !areNumbered || hasFractions || lists) return false;
  const count = missing.reduce((sum, label) => sum + rows.get(label)!, 0);
  const classes = classesLine(others.toSorted((a, b) => Number(a) - Number(b)));
  const advice = `delete these rows, or to leave them out, set ${classes} and maxSkippedSamples: ${count}; to train them, set problemType: ${singleLabel}`;
  return [`has ${textOf(missing[0])} among numbers, which may mean no label, or be a class`, advice];
}

const isFlag = (item: string) => /^(0|1|true|false)$/i.test(item);
const repeats = (items: readonly string[]) => new Set(items).size < items.length;
const haveOneLength = (lists: string[][]) => lists.every(({ length }) => length > 0 && length === lists[0]!.length);
const hasScores = (lists: string[][]) =>
  lists.every((items) => items.every(isNumber)) && lists.some((items) => items.some(isFraction));
/** Flags are no indices if one repeats within a list, or is a word. */
const areFlags = (lists: string[][]) =>
  haveOneLength(lists) &&
  lists.every((items) => items.every(isFlag)) &&
  lists.some((items) => repeats(items) || !items.every(isNumber));

/** Some rows of an ordinary dataset list a class twice. If more than this share do, the lists are no sets. */
const maxRepeatingShare = 0.1;

function oftenRepeat({ rows }: Facts): boolean {
  const countRows = (counts: IteratorObject<[string, number]>) => counts.reduce((sum, [, count]) => sum + count, 0);
  return (
    countRows(rows.entries().filter(([label]) => repeats(itemsOf(label)))) >
    maxRepeatingShare * countRows(rows.entries())
  );
}

function refuseUnclearLists(facts: Facts): Refusal | false {
  const { lists, hasNames, problemType } = facts;
  if (!lists || areFlags(lists)) return false;
  const example = textOf(lists.find(({ length }) => length > 0));
  const forScores = 'for several scores, set problemType: regression';
  if (hasScores(lists))
    return [
      `has lists of fractions, such as ${example}`,
      `${forScores}; for the probabilities of labels, set problemType: ${multiLabel}`,
    ];
  if (!haveOneLength(lists) || !lists.every((items) => items.every(isNumber))) return false;
  if (lists.every((items) => items.every(isFlag))) {
    const advice =
      'if a list has a 0 or 1 for each class, set listFormat: multi-hot; if it has the numbers of its classes, set listFormat: indices';
    return [`has lists such as ${example}, which have two readings`, advice];
  }
  const mayBeScores = oftenRepeat(facts) || (lists[0]!.length > 1 && !hasNames && problemType === undefined);
  return (
    mayBeScores && [
      `has lists of one length, such as ${example}`,
      `${forScores}; for the numbers of classes, set listFormat: indices`,
    ]
  );
}

function readLists(facts: Facts): Problem {
  if (areFlags(facts.lists!)) return flags;
  if (oftenRepeat(facts)) throw tokenLabelsError(facts.where);
  return severalClasses;
}
