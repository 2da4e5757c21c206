import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import { createScope, withScope } from '../scope.ts';
import { DataServer } from '../testing/data-server.ts';
import { fixture } from '../testing/shards.ts';
import { loadTokenizer } from '../tokenizer/tokenizer.ts';
import type { SequenceDataset } from './sequence.ts';
import { type TextDatasetOptions, textDataset } from './text-dataset.ts';
import { tokenDataset } from './token-dataset.ts';

const references = readFileSync(fixture('tokenizers.jsonl'), 'utf8')
  .trim()
  .split('\n')
  .map((line) => JSON.parse(line));

/** Each sample as `x → y`. */
async function samplesOf(opening: Promise<SequenceDataset>): Promise<string[]> {
  const { numSamples, getItem } = await opening;
  const samples = await Array.fromAsync({ length: numSamples }, (_, at) => getItem(at));
  return samples.map(({ x, y }) => `${x.join(' ')} → ${y.join(' ')}`);
}

describe('Text datasets', () => {
  let server: DataServer;
  let options: TextDatasetOptions;
  before(async () => {
    server = await DataServer.start();
    process.env['HAYATE_TOKEN_CACHE'] = server.path('.cache');
    // A, B, C, … have the ids 33, 34, 35, …, and <eos> has 0.
    const tokenizer = server.write('bpe.json', JSON.stringify(references[0].tokenizer));
    options = { tokenizer, sequenceLength: 3, eosToken: '<eos>' };
  });
  after(() => {
    delete process.env['HAYATE_TOKEN_CACHE'];
    return server.close();
  });

  for (const { tokenizer, vocabSize, ids } of references)
    it(`encodes like Python's tokenizers with a ${tokenizer.model.type} model`, async () => {
      const loaded = await loadTokenizer(server.write('tokenizer.json', JSON.stringify(tokenizer)));
      assert.deepEqual(Object.fromEntries(Object.keys(ids).map((text) => [text, loaded.encode(text)])), ids);
      assert.equal(loaded.vocabSize, vocabSize);
    });

  it('labels only the completion of a prompt, and drops a prompt that fills the sequence', async () => {
    const rows = [
      { prompt: 'AB', text: 'C' },
      { prompt: 'ABCDE', text: 'F' },
      { prompt: 'ABCD', text: 'EF' },
    ];
    const file = server.write('pairs.jsonl', rows.map((row) => JSON.stringify(row)).join('\n'));
    const pairs = { ...options, sequenceLength: 4, promptColumn: 'prompt' };
    const scope = createScope();
    const dataset = withScope(scope, () => textDataset(file, pairs));
    assert.deepEqual(await samplesOf(dataset), ['33 34 35 0 → -100 35 0 -100', '33 34 35 36 → -100 -100 -100 37']);
    assert.deepEqual(scope.summaries.values().next().value, {
      message:
        'pairs.jsonl: 3 rows (prompt-completion): 1 kept, 1 cut, 1 dropped; 2 samples of 4 tokens, 12.5 % padding',
      messageIfPacked: 'pairs.jsonl: 3 rows (prompt-completion): 1 kept, 1 cut, 1 dropped; 2 samples of up to 4 tokens',
      warning:
        'pairs.jsonl: 1 of 3 rows was cut, and 1 of 3 rows was dropped; a sequenceLength of 6 would keep all, and it is 4',
      sample: '"AB⟦C<eos>⟧"',
    });
    await assert.rejects(
      textDataset(file, { ...pairs, sequenceLength: 1 }),
      /nothing is left of pairs.* 6 would keep all/,
    );
    await assert.rejects(textDataset(file, { ...pairs, packing: true }), /cannot be concatenated/);
  });

  it('concatenates, packs or pads, and splits long text', async () => {
    const file = server.write('a.txt', '\ufeffABCDE\r\n\r\nF');
    assert.deepEqual(await samplesOf(textDataset(file, options)), [
      '33 34 35 → 34 35 36',
      '36 37 0 → 37 0 38',
      '38 0 0 → 0 -100 -100',
    ]);
    assert.deepEqual(await samplesOf(textDataset(file, { ...options, packing: false, padToken: '!' })), [
      '33 34 35 → 34 35 36',
      '36 37 0 → 37 0 -100',
      '38 0 1 → 0 -100 -100',
    ]);
    const packed = await textDataset(file, { ...options, packing: 'best-fit' });
    assert.equal(packed.numSamples, 2);
    assert.deepEqual(await packed.getItem(1), {
      x: { input_ids: Int32Array.of(36, 37, 38), position_ids: Int32Array.of(0, 1, 0) },
      y: Int32Array.of(37, 0, 0),
    });
    assert.equal(
      (await textDataset(file, { ...options, packing: false, sampleBy: 'document', sequenceLength: 16 })).numSamples,
      1,
    );
  });

  it('reads the same samples from text, compressed JSONL over HTTP, JSON, CSV and Parquet', async () => {
    const lines = Array.from({ length: 24 }, (_, at) => `row ${at} é`);
    const expected = await samplesOf(textDataset(server.write('a.txt', lines.join('\n')), options));
    server.write('a.jsonl.gz', gzipSync(lines.map((body) => JSON.stringify({ body })).join('\n')));
    assert.deepEqual(await samplesOf(textDataset(server.url('a.jsonl.gz'), { ...options, column: 'body' })), expected);
    assert.deepEqual(await samplesOf(textDataset(fixture('snappy.parquet'), options)), expected);
    const array = JSON.stringify(
      lines.map((text) => ({ text, other: [{ text: '"],\\' }] })),
      null,
      1,
    );
    assert.deepEqual(await samplesOf(textDataset(server.write('a.json', `\ufeff${array}\n`), options)), expected);
    const csv = ['\ufefftext,other', ...lines.map((text) => `${text},"a,""\nb"`)].join('\r\n');
    assert.deepEqual(await samplesOf(textDataset(server.write('a.csv', csv), options)), expected);
  });

  it('names the line of a corrupt row in a JSON array or a CSV file', async () => {
    for (const [name, content, error] of [
      ['a.json', '[\n{"text":"A"},\n\n{\n"text":1}]', /a\.json \(line 4\): column text/],
      ['a.json', '[{"text":"A"},\n{"text":"B"}', /not closed/],
      ['a.json', '[{"text":"A"}]\n[{"text":"B"}]', /follows the end/],
      ['a.csv', 'text\nA\nB,C\n', /a\.csv.*line 3/],
      ['a.csv', 'question\nA\n', /line 2.*question.*name the columns instruction and output, messages/],
    ] as const)
      await assert.rejects(textDataset(server.write(name, content), options), error);
  });

  it('names corrupt documents and skips them up to the limit', async () => {
    const lines = ['{"text":null}', '{"text":"\xff"}', 'x'.repeat(17 << 20), '{"text":"AB"}', '{"text":"A'];
    const file = server.write('a.jsonl', Buffer.from(lines.join('\n'), 'latin1'));
    const open = (limit: number, files = [file]) => withScope(createScope(limit), () => textDataset(files, options));
    const errors = [/a\.jsonl \(line 1\): column text/, /line 2.*utf-8/, /line 3.*16 MiB/, /line 5/];
    for (const [limit, error] of errors.entries()) await assert.rejects(open(limit), error);
    assert.deepEqual(await samplesOf(open(4)), ['33 34 0 → 34 0 -100']);
    const truncated = server.write('b.txt.gz', gzipSync('ABC').subarray(0, 12));
    await assert.rejects(open(99, [file, truncated]), /b\.txt\.gz \(at its start\).*cannot be skipped/);
  });

  it('rejects empty input and invalid options', async () => {
    const file = server.write('a.txt', '\n');
    await assert.rejects(textDataset(file, options), /the dataset is empty/);
    await assert.rejects(textDataset('missing.txt', options), /ENOENT.*import\.meta\.url/);
    await assert.rejects(textDataset(file, { ...options, eosToken: '</s>' }), /has no token '<\/s>'/);
    await assert.rejects(textDataset(file, { ...options, tokenizer: file }), /not a valid tokenizer/);
    await assert.rejects(textDataset(file, { ...options, sequenceLength: 0 }), /positive integer/);
  });

  it('reads pre-tokenized files', async () => {
    for (const [at, ids] of [[1, 2, 3, 65535], [], [5, 6, 7]].entries())
      server.write(`${at}.bin`, Uint16Array.from(ids));
    const read = (files: string, dtype: 'uint16' | 'uint32') =>
      samplesOf(tokenDataset(files, { dtype, sequenceLength: 2 }));
    for (const files of [server.directory, server.url('{0..2}.bin')])
      assert.deepEqual(await read(files, 'uint16'), ['1 2 → 2 3', '3 65535 → 65535 -100', '5 6 → 6 7']);
    assert.deepEqual(await read(server.write('wide', Uint32Array.of(1, 70_000, 2)), 'uint32'), ['1 70000 → 70000 2']);
    await assert.rejects(read(server.path('2.bin'), 'uint32'), /2\.bin \(byte 4\): the last token is truncated/);
    await assert.rejects(read(server.path('1.bin'), 'uint16'), /the dataset is empty/);
  });
});
