import { ProgramError, textOf } from '../../errors/program-error.ts';
import type { ProblemType } from '../../program/pretrained.ts';
import { anyScore, isClass, isList, isNumber, itemsOf, tokenLabelsError } from './label-table.ts';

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

export interface ReadingRequest {
  /** The number of rows with each label. */
  rows: ReadonlyMap<string, number>;
  /** Names the labels in messages. */
  where: string;
  problemType: ProblemType | undefined;
  listFormat: (typeof listFormats)[number] | undefined;
  /** Whether the user or a Parquet file has named the classes. */
  hasNames: boolean;
  /** If the base model is a classifier with one output, whether that output is a regression or a logit. */
  baseOutput: 'regression' | 'logit' | undefined;
}

const singleLabel = 'single_label_classification';
const multiLabel = 'multi_label_classification';

/** Some rows of an ordinary dataset list a class twice. If more than this share do, the lists are no sets. */
const maxRepeatingShare = 0.1;

/** @throws ProgramError if the labels have no reading, or several */
export function readLabels(request: ReadingRequest): Problem {
  const labels = [...request.rows.keys()];
  if (labels.some(isList)) return readLists(request, labels);
  if (request.listFormat !== undefined) throw refusal(request, 'has no lists', 'remove listFormat');
  return readValues(request, labels);
}

const refusal = ({ where }: ReadingRequest, problem: string, advice: string) =>
  new ProgramError('badData', `${where} ${problem}; ${advice}`);

function readValues(request: ReadingRequest, labels: readonly string[]): Problem {
  const { problemType, hasNames, baseOutput } = request;
  const values = labels.filter(isClass);
  const areNumbers = !hasNames && values.every(isNumber);
  const areProbabilities = areNumbers && values.every((label) => label === '0' || label === '1');
  if (problemType === singleLabel) return { problemType, reading: 'class' };
  if (problemType === 'regression' || (problemType === multiLabel && areProbabilities))
    return { problemType, reading: 'score' };
  if (labels.includes(anyScore)) {
    if (problemType === multiLabel)
      throw refusal(request, 'has fractions, and labels outside 0 to 1', 'scale them, or set problemType: regression');
    if (areNumbers) return { problemType: 'regression', reading: 'score' };
    const name = values.find((label) => !isNumber(label)) ?? values[0];
    const advice = `if all are classes, set problemType: ${singleLabel}; if all are scores, set problemType: regression`;
    throw refusal(request, `has fractions, and also the class ${textOf(name)}`, advice);
  }
  if (problemType === multiLabel) {
    if (!hasNames) refuseJoinedLabels(request, values);
    return { problemType, reading: 'set' };
  }
  // A new head would discard what a regressor or a cross-encoder has learned.
  if (baseOutput === 'regression' && areNumbers) return { problemType: 'regression', reading: 'score' };
  if (baseOutput === 'logit' && areProbabilities) return { problemType: multiLabel, reading: 'score' };
  if (!hasNames && !areNumbers) refuseCombinedClasses(request, values);
  return { problemType: singleLabel, reading: 'class' };
}

/** Beside the labels `tax` and `law`, the label `tax,law` may be both, or a class of its own. */
function refuseCombinedClasses(request: ReadingRequest, labels: readonly string[]): void {
  const combinesLabels = (label: string) => {
    const parts = label.replaceAll(/[[\]()'"]/g, '').split(/[,;|]/);
    return parts.length > 1 && parts.every((part) => request.rows.has(part.trim()));
  };
  const combined = labels.find(combinesLabels);
  if (combined === undefined) return;
  const advice = `for several labels, write each row's as a list, such as ["a", "b"]; for one class, set problemType: ${singleLabel}`;
  throw refusal(request, `has ${textOf(combined)}, whose parts are labels too`, advice);
}

/** Without this refusal, `tax,law` would be a class of its own, beside `tax`, `law` and `law,tax`. */
function refuseJoinedLabels(request: ReadingRequest, labels: readonly string[]): void {
  const joinsWords = (label: string) => label.includes(' ') && label.split(' ').every((word) => request.rows.has(word));
  const joined = labels.find((label) => /[,;|]/.test(label) || joinsWords(label));
  if (joined === undefined) return;
  const advice = `write each row's labels as a list, such as ["a", "b"]; if this text is one class, set classes`;
  throw refusal(request, `has ${textOf(joined)}, which looks like several labels joined in a text`, advice);
}

const isFlag = (item: string) => /^(0|1|true|false)$/i.test(item);
const isFraction = (item: string) => isNumber(item) && !Number.isInteger(Number(item));

function readLists(request: ReadingRequest, labels: readonly string[]): Problem {
  const { problemType, listFormat, rows } = request;
  if (problemType === singleLabel)
    throw refusal(request, 'has lists, but a row can have only one class', 'remove problemType');
  const value = labels.find((label) => !isList(label));
  if (value !== undefined && (problemType !== multiLabel || value === anyScore)) {
    const advice = `write every label as a list${value === anyScore ? '' : `, or set problemType: ${multiLabel}`}`;
    throw refusal(request, 'has lists in some rows, and single values in others', advice);
  }
  if (problemType === 'regression' || listFormat === 'multi-hot')
    return { problemType: problemType ?? multiLabel, reading: 'vector' };
  if (listFormat === 'indices') return { problemType: multiLabel, reading: 'set' };

  const lists = labels.map(itemsOf);
  const example = textOf(lists.find(({ length }) => length > 0));
  const haveOneLength = lists.every(({ length }) => length === lists[0]!.length);
  const repeats = (items: readonly string[]) => new Set(items).size < items.length;
  if (lists.some((items) => items.some(isFraction)) && lists.every((items) => items.every(isNumber))) {
    if (problemType === multiLabel) return { problemType, reading: 'vector' };
    const advice = `for several scores, set problemType: regression; for the probabilities of labels, set problemType: ${multiLabel}`;
    throw refusal(request, `has lists of fractions, such as ${example}`, advice);
  }
  if (haveOneLength && lists[0]!.length > 0 && lists.every((items) => items.every(isFlag))) {
    if (lists.some((items) => repeats(items) || !items.every(isNumber)))
      return { problemType: multiLabel, reading: 'vector' };
    const advice =
      'if a list has a 0 or 1 for each class, set listFormat: multi-hot; if it has the numbers of its classes, set listFormat: indices';
    throw refusal(request, `has lists such as ${example}, which have two readings`, advice);
  }
  const countRows = (selected: readonly string[]) => selected.reduce((sum, label) => sum + rows.get(label)!, 0);
  const repeating = countRows(labels.filter((_, at) => repeats(lists[at]!)));
  if (repeating <= maxRepeatingShare * countRows(labels)) return { problemType: multiLabel, reading: 'set' };
  if (!haveOneLength || !lists.every((items) => items.every(isNumber))) throw tokenLabelsError(request.where);
  const advice = 'for several scores, set problemType: regression; for the numbers of classes, set listFormat: indices';
  throw refusal(request, `has lists of one length that repeat numbers, such as ${textOf(lists.find(repeats))}`, advice);
}
