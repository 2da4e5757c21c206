import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setEnvironmentData } from 'node:worker_threads';
import { answerOwnQuestions } from '../../io/rank0.ts';
import { checkMetadata, checkSameEncoding } from '../dataset-info.ts';
import { randomSplit } from '../random-split.ts';
import { type CsvDataset, csvDataset } from './csv-dataset.ts';

describe('csvDataset', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-csv-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  const options = { numeric: ['area'], categorical: ['city'], target: 'price' };
  const readText = (text: string, columns: Parameters<typeof csvDataset>[1] = options) => {
    const file = path.join(directory, 'houses.csv');
    writeFileSync(file, text);
    return csvDataset(file, columns);
  };
  const read = (rows: string, columns?: Parameters<typeof csvDataset>[1]) =>
    readText(`\ufeffarea,city,price\r\n${rows.replaceAll('\n', '\r\n')}`, columns);
  const samplesOf = ({ numSamples, getItem }: CsvDataset) =>
    Array.fromAsync({ length: numSamples }, async (_, index) => {
      const { x, y } = await getItem(index, Math.random);
      return [...(x as Float32Array), ...(y as Float32Array)];
    });
  const two = '10,"Paris, TX",100\n30,Lyon,500\n';

  it('standardizes numbers and one-hot encodes sorted categories', async () => {
    const dataset = await read(two);
    assert.equal(dataset.numFeatures, 3);
    assert.deepEqual(await samplesOf(dataset), [
      [-1, 0, 1, 100],
      [1, 1, 0, 500],
    ]);
    const scaled = await read(two, { numeric: ['area'], target: 'price', targetType: 'standardized' });
    assert.deepEqual(await samplesOf(scaled), [
      [-1, -1],
      [1, 1],
    ]);
  });

  describe('on several files with semicolons', () => {
    const columns = { numeric: ['area'], target: 'price' };
    const write = (name: string, prices: string[], area = '1') => {
      const file = path.join(directory, name);
      writeFileSync(file, `area;price\n${prices.map((price) => `${area};${price}\n`).join('')}`);
      return file;
    };
    const readBoth = (first: string[], second: string[]) =>
      csvDataset([write('a.csv', first), write('b.csv', second)], columns);
    const pricesOf = async (dataset: Promise<CsvDataset>) => (await samplesOf(await dataset)).map((row) => row.at(-1));

    it('refuses a point that may separate thousands, whatever another file has, and follows its advice', async () => {
      const refusal = /column price of .*b.csv has 1.200, whose point may separate thousands/;
      for (const other of ['919,5', '919.5', '80']) await assert.rejects(readBoth([other], ['1.200']), refusal);
      assert.deepEqual(await pricesOf(readBoth(['919,5'], ['1200'])), [919.5, 1200]);
      assert.deepEqual(await pricesOf(readBoth(['814'], ['1,125'])), [814, 1.125]);
    });

    it('reads such a point as before in a job that resumes', async () => {
      answerOwnQuestions({ acceptsDataAsBefore: async () => 'yes' });
      try {
        assert.deepEqual(await pricesOf(readBoth(['80'], ['1.250'])), [80, 1.25]);
      } finally {
        setEnvironmentData('hayate:rank0', undefined);
      }
    });

    it('accepts a file that shows its own decimal point, and compares no two columns', async () => {
      assert.deepEqual(await pricesOf(readBoth(['919,5'], ['1.125', '2.5'])), [919.5, 1.125, 2.5]);
      const files = [write('a.csv', ['7'], '919,5'), write('b.csv', ['1.125'], '2.5')];
      await assert.rejects(csvDataset(files, columns), /column price of .* has 1.125/);
    });
  });

  it('refuses classes that differ only in case, and follows either line of its advice', async () => {
    const rows = '1,Lyon,0\n2,lyon,0\n3,Nice,0\n';
    const columns = { numeric: ['area'], target: 'city', targetType: 'class' } as const;
    const labelsWith = async (classes: string[]) =>
      (await samplesOf(await read(rows, { ...columns, classes }))).map(([, label]) => label);
    await assert.rejects(
      read(rows, columns),
      /one class, set classes: \["Lyon", "Nice"\]; if not, set classes: \["Lyon", "Nice", "lyon"\]/,
    );
    assert.deepEqual(await labelsWith(['Lyon', 'Nice']), [0, 0, 1]);
    assert.deepEqual(await labelsWith(['Lyon', 'Nice', 'lyon']), [0, 2, 1]);
    await assert.rejects(labelsWith(['Lyon']), /line 4.*column city has a value ⟪'Nice'⟫/);
    await assert.rejects(labelsWith([1 as never]), /classes\.0 must be a string; put a number in quotes/);
    await assert.rejects(labelsWith(['Lyon', 'Lyon']), /the class 'Lyon' twice/);
    await assert.rejects(read(rows, { ...options, classes: ['Lyon'] }), /set targetType: 'class'/);
  });

  it('takes 1.0 for the category 1', async () => {
    const dataset = await read('1,1.0,0.0\n1,1,0\n1,2.0,1\n', {
      categorical: ['city'],
      target: 'price',
      targetType: 'class',
    });
    assert.deepEqual(dataset.classes, ['0', '1']);
    assert.deepEqual(await samplesOf(dataset), [
      [1, 0, 0],
      [1, 0, 0],
      [0, 1, 1],
    ]);
  });

  it('keeps its classes and its encoding when it is split', async () => {
    const dataset = await read(two, { numeric: ['area'], target: 'city', targetType: 'class' });
    assert.deepEqual(await samplesOf(dataset), [
      [-1, 1],
      [1, 0],
    ]);
    const [{ classes, metadata }] = randomSplit(dataset, [1, 1]);
    assert.deepEqual([classes, metadata], [['Lyon', 'Paris, TX'], dataset.metadata]);
  });

  it('fills empty cells only on request, and leaves a constant column finite', async () => {
    const rows = '5,Lyon,1\n,Lyon,2\n';
    await assert.rejects(read(rows), /houses\.csv \(line 3\): column area is empty; .*missing: 'mean'/);
    assert.deepEqual(await samplesOf(await read(rows, { ...options, missing: 'mean' })), [
      [0, 1, 1],
      [0, 1, 2],
    ]);
    await assert.rejects(read('5,Lyon,\n', { ...options, missing: 'mean' }), /column price is empty/);
  });

  it('names the line and the column of what it cannot use', async () => {
    await assert.rejects(read(`${two}NaN,Lyon,1\n`), /line 4\): column area is not a finite number ⟪'NaN'⟫/);
    await assert.rejects(read(two, { ...options, target: 'cost' }), /no column cost in the header ⟪area, city, price⟫/);
    await assert.rejects(read(two, { ...options, target: 'area' }), /the column area twice/);
    await assert.rejects(read(`${two}1,Lyon\n`), /line 4/);
    await assert.rejects(read(''), /found no rows/);
  });

  it('accepts spaces in the header, unnamed columns and mixed line endings, but no column twice', async () => {
    const dataset = await readText('area, city, price,,\r\n10, Nice, 100,,\n30, Lyon, 500,,\r\n');
    assert.deepEqual(await samplesOf(dataset), [
      [-1, 0, 1, 100],
      [1, 1, 0, 500],
    ]);
    await assert.rejects(readText('area,city,area,price\n1,Lyon,2,3\n'), /the header has a column twice ⟪area⟫/);
  });

  it('does not take a row for blank if only its unused cells are filled', async () => {
    const columns = { numeric: ['area'], target: 'price' };
    await assert.rejects(read(`${two},Lyon,\n`, columns), /line 4\): column area is empty/);
    assert.equal((await read(`${two},"",\n`, columns)).numSamples, 2);
  });

  it('does not mistake an option named features for an encoding', async () => {
    const mistaken = { features: ['area'], target: 'price' };
    await assert.rejects(read(two, mistaken), /has no option features/);
  });

  it('encodes a validation file like the training file, and any other encoding is refused', async () => {
    const training = await read(two);
    const validation = await read('50,Lyon,1\n', training.metadata.csv);
    assert.deepEqual(await samplesOf(validation), [[3, 1, 0, 1]]);
    checkSameEncoding(training, validation);
    const own = await read('50,Lyon,1\n');
    assert.throws(() => checkSameEncoding(training, own), /other scaling or categories/);
    await assert.rejects(
      read('1,Nice,1\n', training.metadata.csv),
      /city has a value ⟪'Nice'⟫ that the training data lacks/,
    );
  });

  it('takes both spellings of an accent for one category', async () => {
    const data = await read('1,Ni\u0302mes,1\n1,N\u00eemes,2');
    assert.deepEqual(await samplesOf(data), [
      [0, 1, 1],
      [0, 1, 2],
    ]);
  });
});

describe('the metadata of a dataset', () => {
  it('must survive as JSON', () => {
    checkMetadata({ words: ['a'], scale: { mean: 1, unit: null } });
    for (const scale of [new Map(), Number.NaN, Float32Array.of(1)])
      assert.throws(() => checkMetadata({ scale }), /metadata\.scale of data cannot be saved as JSON/);
  });
});
