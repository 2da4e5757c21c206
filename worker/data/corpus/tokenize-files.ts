import { crc32 } from 'node:zlib';
import { isObject } from '@hayate/crds/object-meta.ts';
import { ProgramError, textOf } from '../../errors/program-error.ts';
import { throttled } from '../../io/progress.ts';
import { remarks as remarkTexts } from '../chat/remarks.ts';
import { type DataFile, emptyDataset } from '../files/files.ts';
import { type Row, type RowOptions, readRows } from '../files/rows.ts';
import { normalizedLabel } from '../labels/class-names.ts';
import { SampleError, type SkippedSample } from '../sample-error.ts';
import { type DataScope, dataScope } from '../scope.ts';
import { sourceOf } from '../tokenizer/tokenizer.ts';
import { Cells } from './cells.ts';
import { anyScore, isList } from './classified-rows.ts';
import { type CorpusRequest, type Description, hashOf, indexEntries, joined } from './corpus-index.ts';
import {
  columnsOf,
  detectFormat,
  exampleOf,
  labelColumnOf,
  optionalColumns,
  type RowFormat,
  type TextFormat,
} from './documents.ts';
import type { EncodeResult, EncoderPool } from './encoder-pool.ts';
import { explainColumns, explainMissingColumn } from './missing-columns.ts';

const rowsPerRequest = 128;
/** A request to an encoder ends once its rows have this size. */
export const bytesPerRequest = 256 << 10;
/** The limit on distinct class labels. A column with more values probably holds something else, such as an id. */
const maxClasses = 10_000;
/** The limit on distinct lists of labels, each of which every thread holds in memory. */
const maxLists = 1_000_000;
const maxUnusedNames = 64;

export function throttledProgress(): DataScope['progress'] {
  const { progress, host } = dataScope();
  return throttled(progress, host.clock);
}

/** Reads, encodes and appends all rows in their order, with at most `maxPending` requests in flight. */
export async function tokenize(
  { files, columns, tokenizer }: CorpusRequest,
  pool: Pick<EncoderPool, 'encode'>,
  maxPending: number,
  append: (tokens: Uint32Array, rows: Uint32Array) => void,
): Promise<Description> {
  const scope = dataScope();
  const skipped: SkippedSample[] = [];
  const skip = ({ file, position, message, hasAdvice }: SkippedSample) => {
    scope.skip({ file, position, message, hasAdvice });
    skipped.push({ file, position, message, hasAdvice });
  };
  // Report an unreadable row only after the rows before it are tokenized, so that errors appear in file order.
  const unreadable: SkippedSample[] = [];
  const skipLater = (row: SkippedSample) => {
    unreadable.push(row);
    if (unreadable.length > rowsPerRequest) unreadable.splice(0).forEach(skip);
  };
  type Queued = Row & { after: SkippedSample[]; firstOfFile: Row };
  const pending: { rows: Queued[]; format: TextFormat; ofFile: RowFormat; result: Promise<EncodeResult> }[] = [];
  let format: TextFormat | undefined;
  let hasChats: boolean | undefined;
  const specialPattern = sourceOf(tokenizer)?.specialPattern;
  const prompts = { plain: 0, templated: 0 };
  let batch: Queued[] = [];
  let checksum = 0;
  let done = 0;
  let numRows = 0;
  const formats = new Set<TextFormat>();
  const unused = new Set<string>();
  const remarks: Description['remarks'] = {};
  const progress = throttledProgress();
  const labels = new Map<string, number>();
  const labelStatistics: Description['labelStatistics'] = [];
  /** For each value of an unused column `label`, the first file that has it. */
  const unusedLabels = new Map<boolean | 'other', string>();
  const countLabel = (label: string, splitHash: number) => {
    if (!labels.has(label)) labels.set(label, labels.size);
    const { rows = 0, highestHash = 0 } = labelStatistics[labels.get(label)!] ?? {};
    labelStatistics[labels.get(label)!] = { rows: rows + 1, highestHash: Math.max(highestHash, splitHash) };
    const limit = isList(label) ? maxLists : maxClasses;
    if (rows > 0 || labels.size <= limit) return labels.get(label)!;
    const problem = `column ${columns.labels!.column} has more than ${limit} distinct values`;
    const forScores = isList(label) ? '' : ', or for scores set problemType: regression';
    throw new ProgramError('badData', `${problem}; set labelColumn to the column of the classes${forScores}`);
  };

  const flush = async (keep: number) => {
    if (batch.length > 0) {
      if (mayBeChat(format!)) hasChats ??= await findChat(files, { ...columns, appliesTemplate: false });
      const values = batch.map(({ value }) => value);
      const ofFile = { ...formatOfFile(batch[0]!, columns), hasChats };
      const result = pool.encode({ rows: values, format: format!, columns: ofFile });
      pending.push({ rows: batch, format: format!, ofFile, result });
      batch = [];
    }
    while (pending.length > keep) {
      const { rows, format: ofRows, ofFile, result } = pending.shift()!;
      const response = await result;
      if ('problem' in response) throw new ProgramError('badData', response.problem);
      const index: number[] = [];
      const encoded = response.rows.flatMap((each, at) => {
        const row = rows[at]!;
        const { after, file, position, value, firstOfFile } = row;
        after.forEach(skip);
        if (typeof each === 'string') {
          const missing = explainMissingColumn(value, firstOfFile.value, { ...ofFile, format: ofRows });
          skip(missing === undefined ? new SampleError(file, position, each) : withAdvice(row, missing));
          return [];
        }
        const { label, score = 0 } = each;
        // The tokens cover neither a score nor a margin.
        const isInTokens = label === undefined ? score === 0 : label !== anyScore;
        if (!isInTokens) checksum = crc32(`${numRows} ${score}`, checksum);
        // Hash the class name instead of the class index, because a class's index differs between datasets.
        const hash = hashOf(each, isInTokens ? label : String(score));
        if (label !== undefined)
          each.sequences[0]![each.sequences[0]!.length - 1]! += countLabel(label, each.splitHash);
        const prompt = mayBeChat(ofRows) && !hasChats ? new Cells(value, ofFile).peek('prompt') : undefined;
        if (typeof prompt === 'string') prompts[specialPattern?.test(prompt) ? 'templated' : 'plain'] += 1;
        for (const name of each.unused) if (unused.size < maxUnusedNames) unused.add(name);
        for (const remark of each.remarks) remarks[remark] = (remarks[remark] ?? 0) + 1;
        if (each.unusedLabel !== undefined && !unusedLabels.has(each.unusedLabel))
          unusedLabels.set(each.unusedLabel, file);
        index.push(...indexEntries(each, numRows++, ofRows, hash));
        return each.sequences;
      });
      for (const tokens of encoded) checksum = crc32(tokens, crc32(String(tokens.length), checksum));
      append(joined(encoded, ArrayBuffer), Uint32Array.from(index));
      done += rows.length;
      progress(done);
    }
  };

  let batchBytes = 0;
  let rowsLeft = columns.maxRows ?? Infinity;
  const classLists = new Map<string, string[]>();
  const mapped = mappedColumnsOf(columns);
  const unseen = new Set(mapped);
  let firstRow: Row | undefined;
  const readFiles = async () => {
    for (const file of files) {
      let firstOfFile: Row | undefined;
      for await (const row of readRows(file, rowOptionsOf(columns, skipLater))) {
        const isFirst = firstOfFile === undefined;
        firstRow ??= row;
        if (isFirst && row.classNames)
          classLists.set(JSON.stringify(row.classNames), row.classNames.map(normalizedLabel));
        // Each column that the user named must be in the first row of each file. The exception is an optional column
        // such as `system`, which may first appear in a later row.
        for (const column of mapped) {
          if (Object.hasOwn(Object(row.value), column[1])) unseen.delete(column);
          else if (isFirst && !optionalColumns.includes(column[0]))
            throw missingColumn(column, file.name, namesOf(row));
        }
        let detected = format;
        try {
          if (isFirst) detected = detectFormat(row.value, columns);
        } catch (error) {
          if (error instanceof ProgramError) throw new ProgramError(error.code, `${row.file}: ${error.message}`);
          skipLater(new SampleError(row.file, row.position, error));
          continue;
        }
        if (detected === undefined) {
          skipLater(withAdvice(row, `the row ${explainColumns(new Cells(row.value, columns).names, columns)}`));
          continue;
        }
        // Each file starts a new batch, because the rows of a batch share their file's format.
        if (isFirst || batch.length >= rowsPerRequest || batchBytes >= bytesPerRequest) {
          await flush(maxPending - 1);
          format = detected;
          formats.add(format);
          batchBytes = 0;
        }
        firstOfFile ??= row;
        batchBytes += row.bytes;
        batch.push({ ...row, after: unreadable.splice(0), firstOfFile });
        if (--rowsLeft === 0) return;
      }
    }
  };
  await readFiles();
  await flush(0);
  unreadable.forEach(skip);
  const advised = skipped.find(({ hasAdvice }) => hasAdvice);
  if (numRows === 0 && advised !== undefined) throw new ProgramError('badData', advised.message);
  if (format === undefined) throw emptyDataset(files);
  if (unseen.size > 0) throw missingColumn([...unseen][0]!, firstRow!.file, namesOf(firstRow!));
  if (unusedLabels.has(false) && !unusedLabels.has('other')) throw unclearLabel(unusedLabels.get(false)!, columns);
  const hasStringPrompts = prompts.plain + prompts.templated > 0 || remarkTexts.stringsAsChat in remarks;
  const hasStringChats = columns.appliesTemplate === true && hasStringPrompts;
  checksum = crc32([...labels.keys()].join(), checksum);
  return {
    formats: [...formats],
    hasChats: hasChats === true || hasStringChats,
    isScored: columns.labels !== undefined || columns.scoresPairs === true,
    hasPlainPrompts: !hasStringChats && prompts.plain > 0 && prompts.plain >= prompts.templated,
    numRows,
    unused: [...unused],
    remarks,
    checksum,
    labels: [...labels.keys()],
    labelStatistics,
    classLists: [...classLists.values()],
    skipped,
  };
}

function unclearLabel(file: string, { isBuiltin }: RowFormat): ProgramError {
  const problem = `column label of ${file} has only true and false, or 1 and 0, so it may mark the rows to train, or mean something else`;
  const selecting = `to train only the rows with true or 1, set columns: { label: ${isBuiltin ? 'label' : "'label'"} }`;
  const where = isBuiltin ? ', as in data: { path, columns }' : '';
  return new ProgramError(
    'badData',
    `${problem}; ${selecting}, and to train all rows, columns: { label: false }${where}`,
  );
}

const rowOptionsOf = (columns: RowFormat, skip: RowOptions['skip']): RowOptions => ({
  columns: columnsOf(columns),
  sampleBy: columns.sampleBy ?? 'line',
  labelColumn: labelColumnOf(columns),
  noColumnsError: (file, present) => {
    const absent = mappedColumnsOf(columns).find(([, name]) => !present.includes(name));
    if (absent !== undefined) return missingColumn(absent, file, present);
    return new ProgramError('badData', `${file} ${explainColumns(present, columns)}`);
  },
  skip,
});

function withAdvice({ file, position }: Row, explanation: string): SkippedSample {
  const { message } = new SampleError(file, position, explanation);
  return { file, position, message, hasAdvice: true };
}

/** Adapts `columns` to a row's file. A label that the file itself names is never corrupt. */
function formatOfFile({ isCsv, classNames }: Row, columns: RowFormat): RowFormat {
  const { labels } = columns;
  return {
    ...columns,
    isCsv,
    ...(labels && classNames && { labels: { ...labels, allowed: undefined, isNamed: true } }),
  };
}

const mayBeChat = (format: TextFormat) => format === 'prompt-completion' || format === 'preference';

/** Whether any prompt-completion or preference row is a chat. If so, all rows get the chat template. */
async function findChat(files: readonly DataFile[], columns: RowFormat): Promise<boolean> {
  // Ignore corrupt rows here. They are reported later, when they are tokenized.
  const options = rowOptionsOf(columns, () => {});
  let rowsLeft = columns.maxRows ?? Infinity;
  for (const file of files) {
    let format: TextFormat | undefined;
    for await (const { value, isCsv } of readRows(file, options)) {
      if (rowsLeft-- === 0) return false;
      try {
        format ??= detectFormat(value, columns);
        if (format === undefined) continue;
        const example = mayBeChat(format)
          ? exampleOf(new Cells(value, { ...columns, isCsv }), format, columns)
          : undefined;
        if ((example?.kind === 'preference' ? example.chosen : example)?.kind === 'chat') return true;
        // In a Parquet file, checking one usable row is enough, because all rows have the same columns and types.
        const isDecided = example === undefined || (example.kind !== 'untrained' && /\.parquet$/i.test(file.name));
        if (isDecided && rowsLeft === Infinity) break;
      } catch {
        // The row is corrupt.
      }
    }
  }
  return false;
}

/** The pairs of a standard column and the name that the option `columns` gives it. */
const mappedColumnsOf = ({ columns = {} }: RowFormat) =>
  Object.entries(columns).filter((each): each is [string, string] => Boolean(each[1]));

const namesOf = ({ value }: Row) => (isObject(value) ? Object.keys(value) : []);

function missingColumn([standard, name]: [string, string], file: string, present: readonly string[]): ProgramError {
  const advice = present.length > 0 ? `set it to one of ${textOf(present)}` : 'remove it, as the file has none';
  return new ProgramError('badData', `columns.${standard} is ${name}, but ${file} has no such column; ${advice}`);
}
