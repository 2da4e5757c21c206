import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { DataFile } from './files.ts';
import { readRows } from './rows.ts';

async function rowsOf(content: string, name = 'a.csv', columns = ['text', 'label'], chunkBytes = 7) {
  const bytes = Buffer.from(content);
  const file: DataFile = {
    name,
    size: async () => bytes.length,
    async *stream() {
      for (let at = 0; at < bytes.length; at += chunkBytes) yield bytes.subarray(at, at + chunkBytes);
    },
  };
  const options = { columns, numberColumns: ['label'], sampleBy: 'line', skip: assert.ifError } as const;
  return await Array.fromAsync(readRows(file, options));
}

const read = async (...file: Parameters<typeof rowsOf>) => (await rowsOf(...file)).map(({ value }) => value);

describe('a table as a spreadsheet saves it', () => {
  it('has the same rows with any separator, title, case of the header, and repeated header', async () => {
    const text = fc
      .string({ unit: fc.constantFrom('a', ' ', 'é', ',', ';', '\t', '"', '\n'), minLength: 1 })
      .map((each) => `x${each}`);
    const rows = fc.array(fc.record({ text, label: fc.constantFrom('ham', 'spam') }, { noNullPrototype: true }), {
      minLength: 1,
      maxLength: 5,
    });
    const titles = fc.constantFrom('', 'Tickets of March\r\n', 'Tickets, March;\r\n\r\n', 'label\r\n', 'sep=S\r\n');
    const property = fc.asyncProperty(
      rows,
      fc.constantFrom(',', ';', '\t'),
      titles,
      fc.boolean(),
      fc.boolean(),
      async (expected, separator, title, hasCapitals, isJoined) => {
        const cell = (value: string) =>
          value.includes(separator) || /["\n]/.test(value) ? `"${value.replaceAll('"', '""')}"` : value;
        const header = hasCapitals ? ['Text', 'LABEL'] : ['text', 'label'];
        const table = [header, ...expected.map((row) => [row.text, row.label])]
          .map((cells) => `${cells.map(cell).join(separator)}\r\n`)
          .join('');
        const content = title.replace('S', separator) + table + (isJoined ? `\ufeff${table}` : '');
        assert.deepEqual(await read(content), isJoined ? [...expected, ...expected] : expected);
      },
    );
    await fc.assert(property, { seed: 1, numRuns: 300 });
  });

  it('may have decimal commas in its numbers only if it has semicolons', async () => {
    assert.deepEqual(await read('text;label\n1,5;-2,25\n'), [{ text: '1,5', label: '-2.25' }]);
    assert.deepEqual(await read('text,label\na,"2,25"\n'), [{ text: 'a', label: '2,25' }]);
  });

  it('numbers its rows as pandas does, which counts empty rows and a repeated header, but no blank line', async () => {
    const rows = await rowsOf('text,label\na,1\n,\n\n  \n"b\nb",2\ntext,label\n""\nc,3\n');
    assert.deepEqual(
      rows.map(({ index, line }) => `${index} on line ${line}`),
      ['0 on line 2', '2 on line 6', '5 on line 10'],
    );
  });

  it('is refused if its header repeats in another order', async () => {
    await assert.rejects(read('text,label\na,b\nlabel,text\nb,a\n'), /line 3.*in another order/);
    assert.deepEqual(await read('text,label\nlabel,label\n'), [{ text: 'label', label: 'label' }]);
  });

  it('takes no row for the header because one of its cells names a column', async () => {
    assert.deepEqual(await read('question,type\nq,text\n', 'a.csv', ['text']), [{ question: 'q', type: 'text' }]);
  });

  it('leaves out a repeated header with other quotes or capitals', async () => {
    assert.deepEqual(await read('text,label\na,b\n"Text","Label"\n'), [{ text: 'a', label: 'b' }]);
  });

  it('leaves out a repeated header with other spaces around its names', async () => {
    assert.deepEqual(await read('text,label\na,b\ntext, label \n'), [{ text: 'a', label: 'b' }]);
    assert.deepEqual(await read('text, label\na,b\ntext,label\n'), [{ text: 'a', label: 'b' }]);
  });

  it('ignores the case only if nothing matches exactly', async () => {
    assert.deepEqual(await read('Text,text,label\na,b,c\n'), [{ Text: 'a', text: 'b', label: 'c' }]);
  });

  it('keeps the commas of its only column if it is named .tsv, or says sep=;', async () => {
    assert.deepEqual(await read('text\na, b\n', 'a.tsv', ['text']), [{ text: 'a, b' }]);
    assert.deepEqual(await read('sep=;\ntext\na, b\n', 'a.csv', ['text']), [{ text: 'a, b' }]);
  });

  it("has the columns of its first line if no line has the job's, so that an error can list them", async () => {
    assert.deepEqual(await read('body;class\na;b\n'), [{ body: 'a', class: 'b' }]);
  });
});
