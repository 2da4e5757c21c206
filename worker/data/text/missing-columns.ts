import { quoted } from '../../format.ts';
import { Cells, exampleOf, MissingColumnError, type RowFormat, type TextFormat } from './documents.ts';

/*
 * A column that a whole file lacks is a mistake in the job's settings, and not a corrupt row. Skipping such rows would
 * train on the few rows that happen to fit, so these messages name the setting instead of `maxSkippedSamples`.
 */

const maxListedColumns = 40;

/**
 * Lists the columns of a row or a file, and says which columns are needed and which setting names them. The result
 * continues a sentence that begins with "the row" or with a file's name.
 */
export function explainColumns(names: readonly string[], options: RowFormat): string {
  const listed = names.slice(0, maxListedColumns).map((name) => quoted(name.slice(0, 48)));
  if (names.length > listed.length) listed.push('…');
  return `has the columns ${listed.join(', ')}, but needs ${neededColumns(options)}; ${adviceOnColumns(options)}`;
}

/**
 * Explains why `row` is invalid, if the reason is a column that the first row of its file lacks too.
 * @param options must have the format of the file
 * @returns undefined if the row is invalid for another reason
 */
export function explainMissingColumn(
  row: unknown,
  firstRow: unknown,
  options: RowFormat & { format: TextFormat },
): string | undefined {
  let cells: Cells | undefined;
  try {
    cells = new Cells(row, options);
    exampleOf(cells, options.format, options);
    return undefined;
  } catch (error) {
    if (!(error instanceof MissingColumnError) || new Cells(firstRow, options).exists(error.column)) return undefined;
    // Preference pairs may have their prompt within their answers. If such a file has no column that could hold the
    // prompts, no setting helps, and a later pair without a prompt is merely corrupt.
    const canSettingHelp = row === firstRow || cells!.unused.length > 0;
    return canSettingHelp ? `the row ${explainColumns(cells!.names, options)}` : undefined;
  }
}

function neededColumns({ format, column, promptColumn, labels }: RowFormat): string {
  switch (format) {
    case 'messages':
      return column ?? 'messages';
    case 'alpaca':
      return 'instruction and output';
    case 'prompt-completion':
      return `${promptColumn ?? 'prompt'} and ${column ?? 'completion'}`;
    case 'text':
      return column ?? 'text';
    case 'preference':
      return 'chosen, rejected, and a prompt unless both answers begin with it';
    case 'classification':
      return `${column} and ${labels!.column}`;
    case undefined: {
      const given = [promptColumn ?? [], column ?? []].flat();
      return given.join(' and ') || 'instruction and output, messages, prompt and completion, or text';
    }
  }
}

/** A chat comes first, because `prompt` and `completion` would train an Instruct model without its chat template. */
function adviceOnColumns(options: RowFormat): string {
  // Built-in programs have the option `columns`, but `textDataset` does not.
  if (!('columns' in options)) return 'rename the columns, or set the options column and promptColumn';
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
      return `for a chat, ${chat}; for plain text or a list of messages, write prompt in place of instruction`;
    }
    case 'classification':
      return 'set textColumn to the column of the texts, and labelColumn to the column of the classes';
    case undefined: {
      const forText = 'for plain text, set columns: { prompt: NAME, completion: NAME } or { text: NAME }';
      return `for a chat, ${forChat}, or columns: { messages: NAME } for a list of messages; ${forText}`;
    }
  }
}
