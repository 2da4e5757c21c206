import { cellsOf, csvRecords } from './csv-records.ts';

/* Spreadsheets save tables with a title, with semicolons or tabs, and with capitals in the header. */

export interface CsvHeader {
  /** The line on which the header begins. The lines above it are no rows. */
  line: number;
  separator: string;
  /** Whether the job's columns were found only by ignoring their case. */
  ignoresCase: boolean;
}

const maxHeaderLine = 10;

type Candidate = Omit<CsvHeader, 'ignoresCase'> & { names: string[] };

const lowerCase = (name: string) => name.toLowerCase();
const hasAll = (names: readonly string[], needed: readonly string[], fold: (name: string) => string) =>
  needed.every((column) => names.some((name) => fold(name) === fold(column)));

/**
 * Returns the first of the first ten lines that has one set of `neededColumns`. If none has, the first line with
 * columns is the header, so that an error can list them.
 * @param head the beginning of the file
 */
export async function findHeader(
  head: Uint8Array,
  isTsv: boolean,
  neededColumns: readonly (readonly string[])[],
): Promise<CsvHeader> {
  // A table of one column has no separator, so only Excel's `sep=` or the extension tells which characters are text.
  const stated = /^"?sep=([,;\t])/.exec(Buffer.from(head.subarray(0, 6)).toString())?.[1];
  const candidates: Candidate[] = [];
  const hasColumns = (names: string[]) => neededColumns.some((needed) => hasAll(names, needed, String));
  for (const separator of stated ?? (isTsv ? '\t,;' : ',;\t')) {
    const { value: records = [] } = await csvRecords(
      [Buffer.concat([head, Buffer.from('\n')])],
      Infinity,
      separator,
    ).next();
    for (const { text, firstLine: line } of records.slice(stated ? 1 : 0, maxHeaderLine)) {
      const names = (cellsOf(text, [], separator) ?? []).map((cell) => Buffer.from(cell, 'latin1').toString().trim());
      if (line === 1 && hasColumns(names)) return { line, separator, ignoresCase: false };
      candidates.push({ line, separator, names });
    }
  }
  candidates.sort((a, b) => a.line - b.line);
  const filled = ({ names }: Candidate) => names.filter(Boolean).length;
  // A row may have a cell such as `text`. What stands above it is then a header, and wider than a title.
  const isBelowHeader = (row: Candidate) =>
    candidates.some(
      (above) =>
        above.line < row.line && above.separator === row.separator && filled(above) >= Math.max(2, filled(row)),
    );
  const found = candidates.filter((each) => {
    const matched = neededColumns.filter((needed) => hasAll(each.names, needed, lowerCase));
    return matched.some(({ length }) => length > 1) || (matched.length > 0 && !isBelowHeader(each));
  });
  const exact = found.find(({ line, names }) => line === found[0]!.line && hasColumns(names));
  const [folded] = found;
  const widest = candidates
    .filter(({ line }) => line === candidates[0]!.line)
    .toSorted((a, b) => b.names.length - a.names.length);
  const { line = 1, separator = ',' } = exact ?? folded ?? widest[0] ?? {};
  return { line, separator, ignoresCase: exact === undefined };
}

/** Recognizes a later line that repeats the header, whose cells are `names`. */
export function headerPatterns(names: readonly string[], separator: string) {
  const patterns = names.map(namePattern);
  const lineOf = (pattern: string) => new RegExp(`^(\xef\xbb\xbf)?${pattern}$`, 'i');
  const anyName = `(?:${[...new Set(patterns)].join('|')})`;
  const onlyNames = lineOf(`${anyName}(?:${separator}${anyName}){${names.length - 1}}`);
  const withName = patterns.map(
    (pattern) => new RegExp(`(^(\xef\xbb\xbf)?|${separator})${pattern}(${separator}|$)`, 'i'),
  );
  return {
    repeated: lineOf(patterns.join(separator)),
    inAnyOrder: (line: string) => onlyNames.test(line) && withName.every((name) => name.test(line)),
  };
}

/** Matches a name of the header with any spaces and quotes around it. */
function namePattern(cell: string): string {
  // The cell has one character per byte, so `trim` could take the last byte of a letter for a no-break space.
  const name = /[^ ](.*[^ ])?/s.exec(cell)?.[0];
  return name === undefined ? '[ "]*' : `[ "]*${RegExp.escape(name)}[ "]*`;
}
