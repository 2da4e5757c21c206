import { parseOptional } from '@hayate/crds/optional-input.ts';
import { textOf } from '../../errors/program-error.ts';
import type { ProblemType } from '../../program/pretrained.ts';
import { unboxed } from '../files/python-values.ts';
import { classNamed, normalizedLabel } from '../labels/class-names.ts';
import { anyScore, isClass, isNumber, listLabel, tokenLabelsError } from '../labels/label-table.ts';
import type { Cells } from './cells.ts';

/* Reads the texts and the label of a classifier's row. What the labels mean is decided later, from all rows. */

export interface LabelFormat {
  column: string;
  /** The column of the second text, or false if there is none. Undefined if the user has not said. */
  pairColumn?: string | false | undefined;
  problemType?: ProblemType | undefined;
  /** Whether the user has listed the classes. */
  hasClasses?: boolean;
  known?: KnownLabels | undefined;
  /** Whether the backslashes in a list of Python are text, as they were for the checkpoint's classes. */
  keepsEscapes?: boolean | undefined;
  /** Whether the file names its classes, so that a label is a name even if it looks like a score or a list. */
  isNamed?: boolean;
}

/** The labels that are classes, even if they look like scores or lists. */
export interface KnownLabels {
  names: readonly string[];
  /** Whether a row with any other class is corrupt. */
  areAll: boolean;
}

/** The standard name of the column with a pair's second text. */
export const pairColumn = 'text_pair';

export interface RowLabel {
  /** The name of a class, a list, or {@link anyScore}. */
  label: string;
  /** The label as a number, or NaN. */
  score: number;
  /** The spelling of a number that is written as a string. */
  spelling?: string;
}

/** @throws ProgramError if the row has a label for each token */
export function classifiedRow(cells: Cells, textColumn: string, format: LabelFormat) {
  const words = cells.peek(textColumn);
  const tags = cells.peek(format.column);
  if (Array.isArray(words) && Array.isArray(tags) && words.length === tags.length)
    throw tokenLabelsError(`column ${format.column}`);
  const label = labelOf(cells, format);
  const text = cells.text(textColumn);
  const second = format.pairColumn ?? (cells.isMapped(pairColumn) && pairColumn);
  return { text, ...(second !== false && { textPair: cells.text(second) }), ...label };
}

/** Throws if the label is missing, or does not fit `format`. */
function labelOf(cells: Cells, { column, known, problemType, isNamed, keepsEscapes }: LabelFormat): RowLabel {
  const value = cells.get(column) ?? '';
  const isSingleLabel = problemType === 'single_label_classification';
  if (Array.isArray(value)) {
    const items = value.map(nameOf);
    if (items.includes('')) throw cells.error(column, 'is a list with an item that is neither a name nor a number');
    return listOf(items);
  }
  const label = nameOf(value);
  if (label === '') throw cells.error(column, problemType === 'regression' ? 'has no score' : 'has no class');
  const score = isNumber(label) ? Number(label) : Number.NaN;
  if (Math.abs(Math.fround(score)) === Infinity && problemType === 'regression')
    throw cells.error(column, 'is too large');
  const isKnown = isNamed || (known !== undefined && classNamed(label, known.names) !== undefined);
  const isName = isKnown || isSingleLabel;
  if (!isName && listInText.test(label)) return listOf(itemsInText(label, keepsEscapes));
  if (problemType === 'regression') {
    if (Number.isNaN(score)) throw cells.error(column, 'is not a number');
    return { label: anyScore, score };
  }
  if (known?.areAll && !isKnown)
    throw new Error(
      `column ${column} is ${textOf(value)}, and not ${textOf(known.names)}; correct it, or add it to classes`,
    );
  const isFraction = Number.isFinite(Math.fround(score)) && !Number.isInteger(score);
  const isSpelled = typeof value === 'string' && !Number.isNaN(score);
  return { label: isFraction && !isName ? anyScore : label, score, ...(isSpelled && { spelling: label }) };
}

/** Returns the empty string for a value that is missing or is no scalar. */
function nameOf(cell: unknown): string {
  const value = unboxed(cell) ?? '';
  if (typeof value === 'object' || Number.isNaN(value)) return '';
  const name = normalizedLabel(`${value as string | number}`);
  return isClass(name) ? name : '';
}

const listOf = (items: readonly string[]): RowLabel => ({ label: listLabel(items), score: Number.NaN });

/** Matches lists as a CSV file has them: `[0, 2]`, `[0 2]`, `['a', 'b']` or `[]`. */
const listInText = /^\[\s*((['"\d]|-\d|true\b|false\b).*)?\]$/is;

/** Each matches an item in single quotes, in double quotes, or without any. */
const itemPatterns = {
  escaped: /'([^'\\]*(?:\\.[^'\\]*)*)'|"([^"\\]*(?:\\.[^"\\]*)*)"|[^\s,]+/gs,
  literal: /'([^']*)'|"([^"]*)"|[^\s,]+/g,
};

const controlCharacters: Record<string, string> = { n: '\n', r: '\r', t: '\t' };

/** Reads the escapes that Python's `repr` writes. As in Python, any other backslash is text. */
function unescaped(item: string): string {
  const escapes = /\\(?:(['"\\nrt])|(x[\da-f]{2}|u[\da-f]{4}|U00(?:0[\da-f]|10)[\da-f]{4}))/g;
  return item.replaceAll(escapes, (_, character: string | undefined, code: string) =>
    character === undefined
      ? String.fromCodePoint(Number.parseInt(code.slice(1), 16))
      : (controlCharacters[character] ?? character),
  );
}

function itemsInText(list: string, keepsEscapes = false): string[] {
  const json = parseOptional(list);
  // Numbers keep their spelling, because that may be the name of a class.
  if (Array.isArray(json) && json.every((item) => typeof item === 'string')) return json.map(normalizedLabel);
  const matches = list.slice(1, -1).matchAll(keepsEscapes ? itemPatterns.literal : itemPatterns.escaped);
  return Array.from(matches, ([bare, single, double]) => {
    const inQuotes = single ?? double;
    // NumPy writes the float 1 as `1.`.
    if (inQuotes === undefined) return normalizedLabel(bare.replace(/\.$/, ''));
    return normalizedLabel(keepsEscapes ? inQuotes : unescaped(inQuotes));
  });
}
