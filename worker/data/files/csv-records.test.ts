import assert from 'node:assert/strict';
import { Readable } from 'node:stream';
import * as fc from 'fast-check';
import { cellsOf, csvRecords } from './csv-records.ts';

const cells = fc.string({ unit: fc.constantFrom('a', ' ', ',', '"', '\r', '\n'), maxLength: 4 });
const records = fc.record({
  row: fc.array(cells, { minLength: 2, maxLength: 4 }),
  quotesAll: fc.boolean(),
  ending: fc.constantFrom('\n', '\r\n', '\r', '\n\n', '\r\n\r\n', '\r\r', '\n\r'),
});

describe('csvRecords', () => {
  it('gives back the cells and lines of a file, wherever its chunks end', async () => {
    const property = fc.asyncProperty(
      fc.array(records),
      fc.integer({ min: 1, max: 9 }),
      async (written, chunkBytes) => {
        let text = '';
        const expected = written.map(({ row, quotesAll, ending }) => {
          const firstLine = text.split(/\r\n|\r|\n/).length;
          const spelled = (cell: string) =>
            quotesAll || /^"|[,\r\n]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell;
          text += row.map(spelled).join(',') + ending;
          return { row, firstLine };
        });
        const chunks = (text.match(new RegExp(`[^]{1,${chunkBytes}}`, 'g')) ?? []).map((part) => Buffer.from(part));
        const read = (await Array.fromAsync(csvRecords(Readable.from(chunks), 100))).flat();
        assert.deepEqual(
          read.map(({ text: record, firstLine }) => ({ row: cellsOf(record!), firstLine })),
          expected,
        );
      },
    );
    await fc.assert(property, { seed: 1 });
  });

  it('finds no cells in a record with a misplaced quote', () => {
    for (const record of ['"a"b,c', '"a', 'a,"b""']) assert.equal(cellsOf(record), undefined, record);
  });
});
