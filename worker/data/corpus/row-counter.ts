import { crc32 } from 'node:zlib';
import { ProgramError } from '../../errors/program-error.ts';
import { remarks } from '../chat/remarks.ts';
import { type DataFile, emptyDataset } from '../files/files.ts';
import { normalizedLabel } from '../labels/class-names.ts';
import { isList, labelIdOf, maxClasses } from '../labels/label-table.ts';
import type { SkippedSample } from '../sample-error.ts';
import { type Description, indexEntries, rowHashOf } from './corpus-index.ts';
import type { SourceOptions, TextFormat } from './documents.ts';
import type { EncodedRow } from './encode.ts';
import { columnsIn, type FileRow, missingMappedColumn } from './file-rows.ts';

/** The limit on distinct lists of labels, each of which every thread holds in memory. */
const maxLists = 1_000_000;
const maxUnusedNames = 64;

/** Numbers the rows of a source, and reduces them to the source's {@link Description}. */
export class RowCounter {
  readonly #options: SourceOptions;
  readonly #report: (row: SkippedSample) => void;
  readonly #skipped: SkippedSample[] = [];
  readonly #formats = new Set<TextFormat>();
  readonly #classLists = new Map<string, string[]>();
  readonly #numbers: Description['numbers'] = [];
  readonly #labels = new Map<string, number>();
  readonly #unused = new Set<string>();
  readonly #remarks: Description['remarks'] = {};
  readonly #prompts = { plain: 0, templated: 0 };
  /** For each value of an unused column `label`, the first file that has it. */
  readonly #unusedLabels = new Map<boolean | 'other', string>();
  /** The columns that the option `columns` names, and that no row has had so far. */
  readonly #unseen: Set<string>;
  /** The first spelling of each number, for as many numbers as there may be classes. */
  readonly #spellings = new Map<number, string>();
  #twins: Description['twins'];
  #unaskedColumn: string | undefined;
  #first: FileRow | undefined;
  #numRows = 0;
  #checksum = 0;

  constructor(options: SourceOptions, report: (row: SkippedSample) => void) {
    this.#options = options;
    this.#report = report;
    this.#unseen = new Set(Object.values(options.columns ?? {}).filter((name) => typeof name === 'string'));
  }

  get rowsRead(): number {
    return this.#numRows + this.#skipped.length;
  }

  skip({ file, position, message, hasAdvice }: SkippedSample): void {
    this.#report({ file, position, message, hasAdvice });
    this.#skipped.push({ file, position, message, hasAdvice });
  }

  /** Counts what a row says about its file, even if the row proves to be corrupt. */
  see(row: FileRow): void {
    this.#first ??= row;
    for (const name of this.#unseen) if (Object.hasOwn(Object(row.value), name)) this.#unseen.delete(name);
    if (row.offset > 0) return;
    this.#formats.add(row.rowFormat.format);
    this.#numbers.push(...(row.numbers ?? []));
    if (row.classNames) this.#classLists.set(JSON.stringify(row.classNames), row.classNames.map(normalizedLabel));
  }

  /** Counts a tokenized row, and returns its entries of the index. */
  add(encoded: EncodedRow, row: FileRow, fileIndex: number): Uint32Array {
    const { file, rowFormat } = row;
    const { label, prompt, unusedLabel } = encoded;
    for (const name of encoded.unused) if (this.#unused.size < maxUnusedNames) this.#unused.add(name);
    for (const remark of encoded.remarks) this.#remarks[remark] = (this.#remarks[remark] ?? 0) + 1;
    this.#unaskedColumn ??= encoded.unaskedColumn;
    if (encoded.spelling !== undefined) this.#countSpelling(encoded.spelling);
    if (prompt !== undefined) this.#prompts[prompt] += 1;
    if (unusedLabel !== undefined && !this.#unusedLabels.has(unusedLabel)) this.#unusedLabels.set(unusedLabel, file);
    if (encoded.score && label === undefined)
      this.#checksum = crc32(`${this.#numRows} ${encoded.score}`, this.#checksum);
    for (const tokens of encoded.sequences)
      this.#checksum = crc32(tokens, crc32(String(tokens.length), this.#checksum));
    const rowHash = rowHashOf(encoded);
    if (label !== undefined) this.#checksum = crc32(String(rowHash), this.#checksum);
    const labelId = label === undefined ? 0 : this.#labelIdOf(label);
    const numbers = { row: this.#numRows++, rowHash, labelId, fileIndex };
    return indexEntries(encoded, rowFormat.format, numbers, row);
  }

  #countSpelling(spelling: string): void {
    const other = this.#spellings.get(Number(spelling));
    if (other === undefined && this.#spellings.size < maxClasses) this.#spellings.set(Number(spelling), spelling);
    // Ids of more than 15 digits can round to one number.
    else if (other !== undefined && other !== spelling && spelling.length <= 15) this.#twins ??= [other, spelling];
  }

  #labelIdOf(label: string): number {
    const id = labelIdOf(this.#labels, label);
    const limit = isList(label) ? maxLists : maxClasses;
    if (id < limit) return id;
    const problem = `column ${this.#options.labels!.column} has more than ${limit} distinct values`;
    const forScores = isList(label) ? '' : ', or for scores set problemType: regression';
    throw new ProgramError('badData', `${problem}; set labelColumn to the column of the classes${forScores}`);
  }

  /** @throws ProgramError if the source has no row, or lacks a column that the user has named */
  describe(files: readonly DataFile[], hasChats: boolean): Description {
    const options = this.#options;
    const advised = this.#skipped.find(({ hasAdvice }) => hasAdvice);
    if (this.#numRows === 0 && advised !== undefined) throw new ProgramError('badData', advised.message);
    if (this.#first === undefined) throw emptyDataset(files);
    const unseen = Object.entries(options.columns ?? {}).filter(([, name]) => this.#unseen.has(name as string));
    if (unseen.length > 0)
      throw missingMappedColumn({ columns: Object.fromEntries(unseen) }, this.#first.file, columnsIn(this.#first), []);
    const { plain, templated } = this.#prompts;
    const hasStringPrompts = plain + templated > 0 || remarks.stringsAsChat in this.#remarks;
    const hasStringChats = options.appliesTemplate === true && hasStringPrompts;
    return {
      formats: [...this.#formats],
      hasChats: hasChats || hasStringChats,
      isScored: options.labels !== undefined || options.scoresPairs === true,
      hasPlainPrompts: !hasStringChats && plain > 0 && plain >= templated,
      numRows: this.#numRows,
      unused: [...this.#unused],
      fileWithFlags: this.#unusedLabels.has('other') ? undefined : this.#unusedLabels.get(false),
      unaskedColumn: this.#unaskedColumn,
      twins: this.#twins,
      numbers: this.#numbers,
      remarks: this.#remarks,
      checksum: this.#checksum,
      labels: [...this.#labels.keys()],
      classLists: [...this.#classLists.values()],
      skipped: this.#skipped,
    };
  }
}
