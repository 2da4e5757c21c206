import assert from 'node:assert/strict';
import { gzipSync } from 'node:zlib';
import * as fc from 'fast-check';
import { ProgramError } from '../../errors/program-error.ts';
import { SampleError } from '../sample-error.ts';
import type { DataFile } from './files.ts';
import { readRows } from './rows.ts';

const chunkBytes = 1024;

async function read(name: string, contents: string | Uint8Array) {
  const bytes = Buffer.from(contents);
  const file: DataFile = {
    name,
    size: async () => bytes.length,
    async *stream(start = 0, end = bytes.length) {
      for (let at = start; at < end; at += chunkBytes) yield bytes.subarray(at, Math.min(end, at + chunkBytes));
    },
  };
  // A job counts skipped rows by their position.
  const skipped = new Set<string>();
  const skip = ({ position }: SampleError) => void skipped.add(position);
  const rows = await Array.fromAsync(readRows(file, { columns: ['text'], sampleBy: 'line', skip }));
  return {
    values: rows.map(({ value }) => value),
    positions: rows.map(({ position }) => position),
    skipped: [...skipped],
  };
}

describe('the rows of a damaged text file', () => {
  const texts = ['plain', 'a, b', 'a 5" nail', 'é 疾風', '"],\\', 'two\nlines', '{"a": [1]}'];
  // The files also exceed the 16 KiB that gunzip returns at a time.
  const rows = Array.from({ length: 200 }, (_, at) => ({
    id: `${at}${'-'.repeat(80)}`,
    text: texts[at % texts.length]!,
  }));
  const objects = rows.map((row) => JSON.stringify(row));
  const cellOf = (text: string) => (/[",\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text);
  const files = {
    'a.txt': rows.map(({ id, text }) => `${id} ${text.replace('\n', ' ')}`).join('\n'),
    'a.jsonl': objects.join('\n'),
    'lines.json': objects.join('\n'),
    'compact.json': JSON.stringify(rows),
    'indented.json': JSON.stringify(rows, null, 1),
    'a.csv': ['id,text', ...rows.map(({ id, text }) => `${id},${cellOf(text)}`)].join('\r\n'),
  };

  const structure = fc.constantFrom(...Buffer.from('",\\[]{}:\0'), 0xff, 0xe9);
  const damages = fc.record({
    // The first and the last bytes decide how a file is read.
    place: fc.oneof(fc.nat(1 << 20), fc.nat(1 << 20), fc.integer({ min: -12, max: 12 })),
    isAtStructure: fc.boolean(),
    removed: fc.nat(3),
    inserted: fc.array(fc.oneof(structure, fc.nat(255)), { maxLength: 2 }),
  });
  type Damage = typeof damages extends fc.Arbitrary<infer Value> ? Value : never;

  function damaged(bytes: Buffer, { place, isAtStructure, removed, inserted }: Damage, isText: boolean): Buffer {
    let at = (place + bytes.length) % bytes.length;
    if (isAtStructure) at += Math.max(0, bytes.toString('latin1', at).search(/[",\\[\]{}]/));
    const touched = Buffer.concat([bytes.subarray(at, at + removed), Buffer.from(inserted)]);
    const splitsLineBreak = bytes[at - 1] === 0x0d;
    fc.pre(!isText || !(splitsLineBreak || /[\r\n]/.test(touched.toString('latin1'))));
    return Buffer.concat([bytes.subarray(0, at), Buffer.from(inserted), bytes.subarray(at + removed)]);
  }

  /** Whether damage has left a valid JSON array with other rows. */
  function isOtherArray(text: Buffer): boolean {
    try {
      return JSON.parse(text.toString()).length !== rows.length;
    } catch {
      return false;
    }
  }

  for (const [name, text] of Object.entries(files))
    it(`are all read or counted, or ${name} is refused, also if it is compressed`, async () => {
      const intact = Buffer.from(text);
      const compressed = gzipSync(intact);
      assert.equal((await read(`${name}.gz`, compressed)).values.length, rows.length);
      const kinds = fc.constantFrom('plain', 'damaged before compression', 'damaged after compression');
      const property = fc.asyncProperty(kinds, damages, async (kind, damage) => {
        let bytes =
          kind === 'damaged after compression' ? damaged(compressed, damage, false) : damaged(intact, damage, true);
        fc.pre(!isOtherArray(bytes));
        if (kind === 'damaged before compression') bytes = gzipSync(bytes);
        const result = await read(kind === 'plain' ? name : `${name}.gz`, bytes).catch(
          (error: unknown) => error as Error,
        );
        if (result instanceof Error)
          assert.ok(result instanceof ProgramError && !(result instanceof SampleError), result);
        else assert.equal(result.values.length + result.skipped.length, rows.length);
      });
      await fc.assert(property, { numRuns: Number(process.env['RUNS'] ?? 60) });
    });

  it('lose only a CSV row with other cells than the header, or with invalid UTF-8', async () => {
    const csv = Buffer.from('a,b\r\n1,"x\r\ny"\r\n\r\n2,x,y\r\n3\r\n4,caf\xe9\r\n5,\xc3\xa9', 'latin1');
    assert.deepEqual(await read('a.csv', csv), {
      values: [
        { a: '1', b: 'x\r\ny' },
        { a: '5', b: 'é' },
      ],
      positions: ['line 2', 'line 8'],
      skipped: ['line 5', 'line 6', 'line 7'],
    });
  });

  it('have distinct positions in a JSON array on one line', async () => {
    assert.deepEqual((await read('a.json', '[1,2,\n3]')).positions, ['line 1', 'line 1, row 2', 'line 2']);
    assert.deepEqual((await read('a.json', '[ ]')).values, []);
  });

  it('are refused with the place to repair, if they cannot be told apart', async () => {
    const good = 'x,y\n'.repeat(1000);
    for (const [name, contents, error] of [
      ['a.csv', `a,b\n${good}"5" nail",y\n${good}`, /a\.csv \(line 1002\): a quote is misplaced.*cannot be skipped/],
      ['a.csv', `a,b\n${good}\n"x,y\n${good}`, /\(line 1003\): a quote/],
      ['a.csv', 'a,b\n"x,y\nx,y",y,y\n', /\(line 2\): the row has 3 cells.*cannot be skipped/],
      ['a.json', '[\n{"a": 1},\n{"a": "5" nail"},\n{"a": 1}\n]', /\(line 3\).*cannot be skipped/],
      ['a.json', '{\n"rows": [\n{"a": 1}\n]}', /\(line 1\): it is neither a JSON array of rows nor JSON Lines/],
      ['a.txt.gz', gzipSync(good).subarray(0, -4), /unexpected end of file.*cannot be skipped/],
      ['a.txt', Buffer.from('\ufeffa\nb\n', 'utf16le'), /is in UTF-16; save it as UTF-8/],
      ['a.parquet', good, /footer.*not a Parquet file.*cannot be skipped/],
    ] as const)
      await assert.rejects(read(name, contents), error);
  });
});

describe('the rows of an odd file', () => {
  it('are read from .ndjson, and with an extension in any case', async () => {
    for (const name of ['a.ndjson', 'a.JSONL']) assert.deepEqual((await read(name, '{"a":1}\n')).values, [{ a: 1 }]);
    assert.deepEqual((await read('a.CSV.GZ', gzipSync('a\nb'))).values, [{ a: 'b' }]);
  });

  it('take a quote within an unquoted cell for text, as pandas does', async () => {
    const { values } = await read('a.csv', 'a,b\n5" nail,x\nDwayne "Rock" J,"y"\n');
    assert.deepEqual(values, [
      { a: '5" nail', b: 'x' },
      { a: 'Dwayne "Rock" J', b: 'y' },
    ]);
  });

  it('leave out the lines of a CSV file that have only spaces and commas', async () => {
    const { values, skipped } = await read('a.csv', ',\na,b\n  \n1,2\n,\n');
    assert.deepEqual([values, skipped], [[{ a: '1', b: '2' }], []]);
  });

  it('are refused in a Git LFS pointer of any format', async () => {
    const pointer = `version https://git-lfs.github.com/spec/v1\noid sha256:${'ab'.repeat(32)}\nsize 12345\n`;
    for (const name of ['a.txt', 'a.csv', 'a.jsonl.gz', 'a.parquet'])
      await assert.rejects(read(name, pointer), /is a Git LFS pointer, and not the data; run git lfs pull/);
  });

  it('may have semicolons, and name an unclosed quote as the cause, whatever the size', async () => {
    for (const text of ['a;b\n1,5;2', '"a";"b"\n"1,5";"2"', 'sep=;\na;b\n1,5;2'])
      assert.deepEqual((await read('a.csv', text)).values, [{ a: '1,5', b: '2' }]);
    assert.deepEqual((await read('a.csv', '"a;b"\n1;2')).values, [{ 'a;b': '1;2' }]);
    for (const rows of [1, 20_000])
      for (const [name, encode] of [
        ['a.csv', String],
        ['a.csv.gz', gzipSync],
      ] as const)
        await assert.rejects(
          read(name, encode(`a,b\n1,"2\n${`3,${'4'.repeat(999)}\n`.repeat(rows)}`)),
          /line 2.*a quote is .*not closed/,
        );
  });

  it('end at the limit of a row in a gzip file, also in blank lines @slow', async () => {
    for (const [name, filler] of [
      ['a.txt.gz', 'a'],
      ['a.jsonl.gz', '\n'],
      ['a.json.gz', ' \r\n'],
      ['a.csv.gz', '\n'],
    ] as const) {
      const members = Array<Uint8Array>(4096).fill(gzipSync(Buffer.alloc(1 << 20, filler)));
      await assert.rejects(read(name, Buffer.concat(members)), /a row, or a run of blank lines, exceeds 16 MiB/);
    }
    const spread = gzipSync(`a${'\n'.repeat(10 << 20)}b${'\n'.repeat(10 << 20)}c`);
    assert.deepEqual(
      (await read('a.txt.gz', spread)).positions,
      [1, 2, 3].map((at) => `line ${(at - 1) * (10 << 20) + 1}`),
    );
  });
}).timeout(60_000);
