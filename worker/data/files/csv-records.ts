/*
 * Splits CSV as in RFC 4180, with any mix of line endings. As in pandas, a quote within an unquoted cell is text.
 * Papa Parse accepts only one kind of line ending per file, and csv-parse takes over ten times as long as pandas.
 */

export interface CsvRecord {
  /** One character per byte, so that invalid UTF-8 spoils only its own row. Undefined if the record is too large. */
  text: string | undefined;
  firstLine: number;
  /** The line breaks within quotes. */
  lineBreaks: number;
}

const lineBreak = /\r\n?|\n/g;

/** Yields the records that end in each chunk, without empty lines. Stops at the first record that is too large. */
export async function* csvRecords(
  chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  maxBytes: number,
  separator = ',',
): AsyncGenerator<CsvRecord[]> {
  const marks = /["\r\n]/g;
  let unfinished = '';
  let isQuoted = false;
  /** Whether the latest quote closed a cell. Another quote right after it then makes both an escaped quote. */
  let hasClosed = false;
  let line = 1;
  let previousEnding = '';
  const finish = (text: string): CsvRecord => {
    const lineBreaks = text.includes('"') ? (text.match(lineBreak)?.length ?? 0) : 0;
    const record = { text: text.length > maxBytes ? undefined : text, firstLine: line, lineBreaks };
    line += lineBreaks + 1;
    return record;
  };
  for await (const chunk of chunks) {
    const text = Buffer.from(chunk.buffer, chunk.byteOffset, chunk.length).toString('latin1');
    const records: CsvRecord[] = [];
    let start = 0;
    while (marks.test(text)) {
      const at = marks.lastIndex - 1;
      const mark = text[at]!;
      if (mark === '"') {
        const previous = at === start ? unfinished.at(-1) : text[at - 1];
        const opens: boolean =
          !isQuoted && (previous === undefined || previous === separator || (previous === '"' && hasClosed));
        hasClosed = isQuoted;
        isQuoted = opens;
        continue;
      }
      if (isQuoted) continue;
      const record = unfinished + text.slice(start, at);
      if (record !== '') records.push(finish(record));
      else if (previousEnding !== '\r' || mark !== '\n') line += 1;
      previousEnding = mark;
      unfinished = '';
      start = at + 1;
    }
    unfinished += text.slice(start);
    yield records;
    if (unfinished.length > maxBytes) break;
  }
  if (unfinished !== '') yield [finish(unfinished)];
}

/**
 * Splits a record into cells. Returns undefined if a quoted cell does not end with its closing quote.
 * @param isIgnored marks the cells that are returned empty. Most of the time goes into making strings.
 */
export function cellsOf(record: string, isIgnored: readonly boolean[] = [], separator = ','): string[] | undefined {
  const cells: string[] = [];
  for (let start = 0; start <= record.length; ) {
    const isQuoted = record[start] === '"';
    const end = isQuoted ? afterClosingQuote(record, start) : endOfPlainCell(record, start, separator);
    if (end === undefined || (end < record.length && record[end] !== separator)) return undefined;
    if (isIgnored[cells.length] === true) cells.push('');
    else cells.push(isQuoted ? record.slice(start + 1, end - 1).replaceAll('""', '"') : record.slice(start, end));
    start = end + 1;
  }
  return cells;
}

function endOfPlainCell(record: string, start: number, separator: string): number {
  const end = record.indexOf(separator, start);
  return end < 0 ? record.length : end;
}

function afterClosingQuote(record: string, opening: number): number | undefined {
  let quote = record.indexOf('"', opening + 1);
  while (quote >= 0 && record[quote + 1] === '"') quote = record.indexOf('"', quote + 2);
  return quote < 0 ? undefined : quote + 1;
}
