import { isObject } from '@hayate/crds/object-meta.ts';
import { quoted } from '../../format.ts';
import { Cells, MissingColumnError } from './cells.ts';
import { exampleOf, type RowFormat, type TextFormat } from './documents.ts';

/*
 * A column that a whole file lacks is a mistake in the job's settings, and not a corrupt row. Skipping such rows would
 * train on the few rows that happen to fit, so these messages name the setting instead of `maxSkippedSamples`.
 */

const maxListedColumns = 40;

/**
 * Lists the columns of a row or a file, and says which setting names the needed columns. The result continues a
 * sentence that begins with "the row" or with a file's name.
 * @param missing the needed column that `names` lacks. Default: `names` has none of the needed columns.
 */
export function explainColumns(names: readonly string[], options: RowFormat, missing?: string): string {
  const listed = names.slice(0, maxListedColumns).map((name) => quoted(name.slice(0, 48)));
  if (names.length > listed.length) listed.push('…');
  const lack = missing === undefined ? 'not those that the job needs' : `no column ${quoted(missing)}`;
  const problem = names.length === 0 ? 'has no columns' : `has the columns ${listed.join(', ')}, but ${lack}`;
  return `${problem}; ${adviceOnColumns(options)}`;
}

type FileFormat = RowFormat & { format: TextFormat };

/**
 * Explains why `row` is invalid, if the reason is a column that the first row of its file lacks too.
 * @returns undefined if the row is invalid for another reason
 */
export function explainMissingColumn(row: unknown, firstRow: unknown, options: FileFormat): string | undefined {
  const missing = missingColumnOf(row, options);
  if (missing === undefined) return undefined;
  const cells = new Cells(row, options);
  const explanation = `the row ${explainColumns(cells.names, options, missing)}`;
  if (missingColumnOf(firstRow, options) === missing) return explanation;

  // A preference pair needs no prompt if its answers begin alike, and two texts may do so by chance, with "The". So
  // the first row can be valid although the prompts are in another column. A Parquet column that is not read is
  // undefined, and may hold text too.
  const lacksPromptToo = missing === 'prompt' && isObject(firstRow) && !new Cells(firstRow, options).exists('prompt');
  const answers = [cells.get('chosen'), cells.get('rejected')];
  const mayHoldPrompt = (name: string) => ['string', 'undefined'].includes(typeof cells.peek(name));
  const mayHavePromptColumn = answers.every((answer) => typeof answer === 'string') && cells.unused.some(mayHoldPrompt);
  if (!lacksPromptToo || !mayHavePromptColumn) return undefined;
  return `${explanation}; if the prompts are within the answers, repair this row, whose answers do not begin alike`;
}

/** Returns the column that `row` lacks, if that is why the row is invalid. */
function missingColumnOf(row: unknown, options: FileFormat): string | undefined {
  try {
    exampleOf(new Cells(row, options), options.format, options);
    return undefined;
  } catch (error) {
    return error instanceof MissingColumnError ? error.column : undefined;
  }
}

/** A chat comes first, because `prompt` and `completion` would train an Instruct model without its chat template. */
function adviceOnColumns(options: RowFormat): string {
  if (!options.isBuiltin) {
    if (options.format === 'alpaca') return 'name the columns instruction and output';
    const standard = 'instruction and output, messages, prompt and completion, or text';
    return `name the columns ${standard}; or set the options column and promptColumn`;
  }
  const set = (columns: string) => `set data: { path, columns: { ${columns} } }`;
  const forChat = `${set('instruction: NAME, input: NAME, output: NAME')}, where input is optional`;
  switch (options.format) {
    case 'messages':
      return set('messages: NAME');
    case 'alpaca':
      return forChat;
    case 'prompt-completion':
      return set('prompt: NAME, completion: NAME');
    case 'text':
      return set('text: NAME');
    case 'preference': {
      const chat = set('instruction: NAME, chosen: NAME, rejected: NAME');
      const advice = `for a chat, ${chat}; for plain text or a list of messages, write prompt in place of instruction`;
      return options.scoresPairs ? `${advice}; for whole texts without a prompt, ${set('prompt: false')}` : advice;
    }
    case 'classification': {
      const advice = 'set textColumn to the column of the texts, and labelColumn to the column of the labels';
      return `${advice}; for pairs of texts, also set textPairColumn`;
    }
    case undefined: {
      const forText = 'for plain text, set columns: { prompt: NAME, completion: NAME } or { text: NAME }';
      return `for a chat, ${forChat}, or columns: { messages: NAME } for a list of messages; ${forText}`;
    }
  }
}
