import type { NumberSpellings } from '../files/decimal-commas.ts';
import type { DataFile } from '../files/files.ts';
import { type Row, readRows } from '../files/rows.ts';
import { SampleError } from '../sample-error.ts';
import { type Cells, requiredNumberIn, textIn } from './encoding.ts';

export interface WantedColumn {
  name: string;
  kind: 'number' | 'optionalNumber' | 'text';
}

export interface ReadColumn {
  name: string;
  /** One per row: a number, NaN for an empty optional number, or an index into `texts`. */
  values: number[];
  /** The distinct texts, each with the place where it first occurs. */
  texts: (Pick<Row, 'file' | 'position'> & { text: string })[];
  /** How each file with semicolons writes the column's numbers. */
  numbers: NumberSpellings[];
}

/**
 * Reads some columns of CSV files, and keeps nothing of the others.
 * @throws SampleError with the place of the first invalid row or cell
 */
export async function readColumns(files: readonly DataFile[], wanted: readonly WantedColumn[]): Promise<ReadColumn[]> {
  const collectors = wanted.map(collectorOf);
  const skip = (error: SampleError) => {
    throw error;
  };
  const columns = wanted.map(({ name }) => name);
  const numberColumns = wanted.flatMap(({ name, kind }) => (kind === 'text' ? [] : name));
  for (const file of files) {
    for await (const row of readRows(file, {
      columns,
      numberColumns,
      ignoresOtherCells: true,
      sampleBy: 'line',
      skip,
    })) {
      try {
        for (const { add } of collectors) add(row);
      } catch (error) {
        throw new SampleError(row.file, row.position, error);
      }
    }
  }
  return collectors.map(({ column }) => column);
}

function collectorOf({ name, kind }: WantedColumn): { column: ReadColumn; add: (row: Row) => void } {
  const column: ReadColumn = { name, values: [], texts: [], numbers: [] };
  const indices = new Map<string, number>();
  const addText = ({ value, file, position }: Row) => {
    const cell = textIn(value as Cells, name);
    if (!indices.has(cell)) {
      // A slice of a string would keep the whole chunk of the file in memory.
      const text = structuredClone(cell);
      indices.set(text, column.texts.push({ text, file, position }) - 1);
    }
    column.values.push(indices.get(cell)!);
  };
  const addNumber = ({ value, file, numbers = [] }: Row) => {
    if (numbers.length > 0 && column.numbers.at(-1)?.file !== file)
      column.numbers.push(...numbers.filter((spellings) => spellings.column === name));
    column.values.push(requiredNumberIn(value as Cells, name, kind === 'optionalNumber'));
  };
  return { column, add: kind === 'text' ? addText : addNumber };
}
