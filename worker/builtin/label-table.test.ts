import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { cpSync, readFileSync } from 'node:fs';
import { labelRules } from '../data/labels/label-readings.ts';
import type { PlannedData } from '../data/plan/data-plan.ts';
import { createScope, withScope } from '../data/scope.ts';
import { DataServer } from '../data/testing/data-server.ts';
import { fixture } from '../models/hugging-face/testing/fine-tune.ts';
import type { IndexedDataset } from '../program/define.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';

const single = 'single_label_classification';
const multi = 'multi_label_classification';
const times = <T>(length: number, of: (at: number) => T) => Array.from({ length }, (_, at) => of(at));
const wordOf = (number: number) => String(number).replaceAll(/\d/g, (digit) => 'abcdefghij'[Number(digit)]!);
const headOf = (names: string[], problemType?: string) => ({
  head: {
    architectures: ['LlamaForSequenceClassification'],
    id2label: Object.fromEntries(names.entries()),
    problem_type: problemType,
  },
});

/** The labels of the rows, the job's settings, and the reading with its outputs or else the refusal. */
type Case = [labels: unknown[], settings: Record<string, unknown>, expected: string | RegExp];

/** For each row of the table, in its order. Each refusal stands beside its advice, and beside an ordinary file. */
const cases: Case[][] = [
  [
    [[1, 2, 5], { problemType: 'regression' }, 'regression score: label'],
    [[1.5, 2.5], { problemType: single }, `${single} class: 1.5 2.5`],
    [
      [
        [0, 1],
        [1, 0],
      ],
      { listFormat: 'multi-hot' },
      `${multi} vector: 0 1`,
    ],
    [['a', 'b'], { listFormat: 'indices' }, /has no lists; remove listFormat/],
  ],
  [
    [['1,5', '2'], { classes: ['2', '1,5'] }, `${single} class: 2 1,5`],
    [[1, 3], { classes: [1, 2, 3] }, `${single} class: 1 2 3`],
  ],
  [
    [[1, 3, 4], headOf(['stars'], 'regression'), 'regression score: stars'],
    [
      [
        [1, 3],
        [4, 2],
      ],
      headOf(['x', 'y'], 'regression'),
      'regression vector: x y',
    ],
  ],
  [
    [[0, 0.9, 1], headOf(['LABEL_0']), `${multi} score: LABEL_0`],
    [[-3.5, 7.25], headOf(['LABEL_0']), 'regression score: LABEL_0'],
  ],
  [
    [[0, 1, 2, 3], headOf(['LABEL_0']), /the model has one output; .*problemType: regression; .*problemType: single_/],
    [[0, 1, 2, 3], { ...headOf(['LABEL_0']), problemType: 'regression' }, 'regression score: LABEL_0'],
    [['no', 'yes'], headOf(['LABEL_0']), `${single} class: no yes`],
  ],
  [
    [['sun', 'Moon'], headOf(['tide', 'sun', 'moon']), `${single} class: tide sun moon`],
    [['1.1', '2.1'], headOf(['1.1', '1.10', '2.1']), `${single} class: 1.1 1.10 2.1`],
    [[['sun'], ['sun', 'moon']], headOf(['tide', 'sun', 'moon'], multi), `${multi} set: tide sun moon`],
    [[0, 1, 2], headOf(['tide', 'sun', 'moon']), `${single} class: tide sun moon`],
    [[0, 1], headOf(['tide', 'sun', 'moon']), `${single} class: 0 1`],
    [['sun', 'rope'], headOf(['tide', 'sun', 'moon']), `${single} class: rope sun`],
  ],
  [
    [['1', '1,5', '5'], {}, /'1,5', which may be a number; .*decimal point/],
    [['35%', '40%'], {}, /'35%', which may be a number/],
    [['35%', '40%'], { problemType: single }, `${single} class: 35% 40%`],
    [['12,50\u00a0€', '-$3.00', '1 200', '−1.5'], {}, /which may be a number/],
    [['1.2.3', '1.2.4'], {}, `${single} class: 1.2.3 1.2.4`],
    [['none', '35%'], {}, `${single} class: 35% none`],
  ],
  [
    [['1.1', '1.10', '2.1'], {}, /'1.1' and '1.10', which are one number; for classes, .*; for scores, /],
    [['1.1', '1.10'], { problemType: single }, `${single} class: 1.1 1.10`],
    [['1', '1.0', '1.5'], {}, 'regression score: label'],
  ],
  [
    [['0', '1', 'NA'], {}, /'NA' among numbers, .*set classes: \["0", "1"\] and maxSkippedSamples: 20; /],
    [[0, 1, -100], {}, /'-100' among numbers/],
    [['1', '2', '#DIV/0!'], {}, /'#DIV\/0!' among numbers/],
    [['0', '1', 'NA'], { classes: ['0', '1'], maxSkippedSamples: 20 }, `${single} class: 0 1`],
    [[0, 1, -100], headOf(['LABEL_0']), /'-100' among numbers/],
    [[[0, 2], [-100]], {}, /has -100 in a list/],
    [['EU', 'NA', 'ASIA'], {}, `${single} class: ASIA EU NA`],
  ],
  [
    [times(60, (at) => 100 + 7 * at), {}, /has 60 whole numbers, of which 60 occur once; for classes, /],
    [times(180, (at) => 7 * (at % 60)), {}, `${single} class: ${times(60, (at) => 7 * at).join(' ')}`],
    [times(61, (at) => at % 60), {}, `${single} class: ${times(60, (at) => at).join(' ')}`],
  ],
  [
    [['[tax, law]', '[sport]'], {}, /'\[tax, law\]', which may be several labels; .*as a list/],
    [['tax', 'law', 'tax,law'], {}, /'tax,law', which may be several labels/],
    [['tax', 'art', 'tax, law', 'law, art'], {}, /'tax, law', which may be several labels/],
    [['[tax]', '[law]', '[tax law]'], {}, /'\[tax law\]', which may be several labels/],
    [['(0, 18]', '(18, 65]'], {}, `${single} class: (0, 18] (18, 65]`],
    [['Food', 'Food, Drink'], {}, `${single} class: Food Food, Drink`],
    [['[BUG]', 'Food, Drink'], {}, `${single} class: Food, Drink [BUG]`],
  ],
  [
    [
      [
        [4, 2],
        [1, 5],
      ],
      {},
      /lists of one length, .*problemType: regression; .*listFormat: indices/,
    ],
    [
      [
        [0.5, 2],
        [1, 5],
      ],
      {},
      /lists of fractions/,
    ],
    [
      [
        [1, 0],
        [0, 1],
      ],
      {},
      /listFormat: multi-hot; .*listFormat: indices/,
    ],
    [
      [
        [4, 2],
        [1, 5],
      ],
      { listFormat: 'indices' },
      `${multi} set: 1 2 4 5`,
    ],
    [[[4, 2], [1]], {}, `${multi} set: 1 2 4`],
  ],
  [
    [
      [
        ['tax', 'law'],
        ['law', 'sport'],
      ],
      {},
      `${multi} set: law sport tax`,
    ],
    [['["caf\\u00e9", "27\\" screen"]', '["tax"]'], {}, `${multi} set: 27" screen café tax`],
    [
      [
        [1, 0, 1],
        [0, 0, 1],
      ],
      {},
      `${multi} vector: 0 1 2`,
    ],
  ],
  [
    [[3.5, 1], {}, 'regression score: label'],
    [[3.5, 'NA'], {}, /has fractions, and also the class 'NA'/],
  ],
  [[['spam', 2], {}, `${single} class: 2 spam`]],
];

describe('the labels of text-classification', () => {
  let server: DataServer;
  before(async () => (server = await DataServer.start()));
  after(() => server.close());

  function write(labels: unknown[]): string {
    const rows = times(Math.max(60, labels.length), (at) => ({ text: wordOf(at), label: labels[at % labels.length] }));
    return server.write(`${randomUUID()}.jsonl`, rows.map((row) => JSON.stringify(row)).join('\n'));
  }

  async function open(labels: unknown[], { head, ...settings }: Record<string, unknown>) {
    const name = randomUUID();
    cpSync(fixture('llama3'), server.path(name), { recursive: true });
    const config = JSON.parse(readFileSync(server.path(`${name}/config.json`), 'utf8'));
    server.write(`${name}/config.json`, JSON.stringify({ ...config, ...(head as object) }));
    const program = await loadBuiltin('text-classification');
    const given = { model: server.path(name), data: write(labels), validationSplit: 0, ...settings };
    const parameters = parseParameters(program, given);
    const scope = createScope(Number(settings['maxSkippedSamples'] ?? 0));
    const owner = settings['validationData'] === undefined ? program : program.validation!;
    const dataset = await withScope(scope, () => owner.data({ parameters } as never));
    return dataset as IndexedDataset & { planned: PlannedData };
  }
  const taskOf = async (...job: Parameters<typeof open>) => (await open(...job)).planned.plan.task!;

  /** The distinct targets of the training data, or of `validationData` if the job has it. */
  async function targetsOf(labels: unknown[], settings: Record<string, unknown>) {
    const { numSamples, getItem } = await open(labels, { ...settings, packing: false });
    const samples = await Array.fromAsync({ length: numSamples }, (_, at) => getItem(at, Math.random));
    return [...new Set(samples.map(({ y }) => (y as Int32Array)[0]!))].sort((a, b) => a - b);
  }

  for (const [at, { when }] of labelRules.entries())
    it(`are read by the table if ${when}`, async () => {
      for (const [labels, settings, expected] of cases[at]!) {
        const reading = taskOf(labels, settings).then(
          (task) => `${task.problemType} ${task.reading}: ${task.outputs.join(' ')}`,
        );
        if (typeof expected === 'string') assert.equal(await reading, expected);
        else await assert.rejects(reading, expected);
      }
    });

  it('are standardized if a score exceeds 10, without a mean for a decoder, whose head has no bias', async () => {
    assert.equal((await taskOf([-9.5, 10], {})).scale, undefined);
    assert.deepEqual((await taskOf([100.5, 900.5], {})).scale, { means: [0], deviations: [400] });
    const several = await taskOf(
      [
        [10, 0.5],
        [30, 1.5],
      ],
      { problemType: 'regression' },
    );
    assert.deepEqual(several.scale, { means: [0, 0], deviations: [10, 0.5] });
    await assert.rejects(taskOf([1999.5, 2000.5], {}), /cannot reach without a bias; subtract 2000 from them/);
  });

  it('get a new head unless the trained one has learned scores of their size', async () => {
    const { head: plain } = headOf(['price'], 'regression');
    const head = { ...plain, _hayate_score_scale: { means: [0], deviations: [300] } };
    const hasNewHead = async (labels: number[], config: object) => (await taskOf(labels, { head: config })).hasNewHead;
    assert.equal(await hasNewHead([100, 900], head), undefined);
    assert.equal(await hasNewHead([100, 900], plain), true);
    assert.equal(await hasNewHead([100_000, 900_000], head), true);
    assert.equal(await hasNewHead([1, 5], head), true);
    assert.equal(await hasNewHead([1, 5], plain), undefined);
  });

  it('are split like any scores if they are whole numbers for a trained regression', async () => {
    const settings = { ...headOf(['price'], 'regression'), validationSplit: 0.2 };
    assert.equal(
      (
        await taskOf(
          times(60, (at) => 100 + 7 * at),
          settings,
        )
      ).reading,
      'score',
    );
  });

  it('are refused if they may be names or indices of a head without a record, until numericLabels says which', async () => {
    const stars = headOf(['1', '2', '3', '4', '5']);
    await assert.rejects(targetsOf([1, 2, 4], stars), /set numericLabels: names; .*set numericLabels: indices$/);
    assert.deepEqual(await targetsOf([1, 2, 4], { ...stars, numericLabels: 'names' }), [0, 1, 3]);
    assert.deepEqual(await targetsOf([1, 2, 4], { ...stars, numericLabels: 'indices' }), [1, 2, 4]);
    assert.deepEqual(await targetsOf([1, 2, 3, 4, 5], stars), [0, 1, 2, 3, 4]);
    const validated = { ...stars, validationData: write([1, 5]), validationSplit: undefined };
    assert.deepEqual(await targetsOf([1, 2, 4], validated), [0, 4]);
  });

  it('are refused in a file with semicolons if a point may separate thousands, unless their column shows otherwise', async () => {
    const table = (...scores: string[]) =>
      server.write(
        `${randomUUID()}.csv`,
        `text;label\n${times(30, (at) => `${wordOf(at)};${scores[at % scores.length]}\n`).join('')}`,
      );
    const regression = (data: unknown) => ({ data, problemType: 'regression' });
    for (const data of [table('80', '1.250'), table('9,5', '1.250'), [table('2.5'), table('1.250')]])
      await assert.rejects(taskOf([0], regression(data)), /has 1.250, whose point may .*a comma for decimals$/);
    assert.deepEqual(await targetsOf([0], regression(table('2.5', '1.250'))), [1.25, 2.5]);
    assert.deepEqual(await targetsOf([0], regression(table('0.125', '1.250'))), [0.125, 1.25]);
    assert.deepEqual(await targetsOf([0], regression(table('800', '1,250'))), [1.25, 800]);
  });

  it('are read as Python has written them in a list', async () => {
    const written = [String.raw`['men\'s 27" bike', 'a\\b']`, String.raw`["it's", 'no\xa0break', 'C:\dir']`];
    const names = ['C:\\dir', 'a\\b', "it's", `men's 27" bike`, 'no\u00a0break'];
    assert.deepEqual((await taskOf(written, {})).outputs, names);
  });

  it("keep a regression's head of an earlier job if it reaches their median", async () => {
    const plain = { ...headOf(['price'], 'regression').head, _hayate: { lowestTrainedHash: 0.1 } };
    const scale = { means: [0], deviations: [300] };
    const scaled = { ...plain, _hayate_score_scale: scale };
    const scalingOf = async (labels: number[], head: object) => {
      const task = await taskOf(labels, { head });
      return task.hasNewHead ? 'new' : task.scale;
    };
    assert.equal(await scalingOf([1, 2, 3, 45], plain), undefined);
    assert.equal(await scalingOf([1, 200, 300, 450], plain), 'new');
    assert.deepEqual(await scalingOf([100, 500, 900, 9e6], scaled), scale);
    assert.equal(await scalingOf([100_000, 900_000], scaled), 'new');
    assert.equal(await scalingOf([1, 5], scaled), 'new');
  });

  it('are refused if a source has only the score -1', async () => {
    const settings = { validationData: write([-1]), validationSplit: undefined };
    await assert.rejects(taskOf([0.5, 4.5], settings), /all rows of .* have the label -1/);
    assert.equal((await taskOf([-1, 0.5], {})).reading, 'score');
  });

  it('are refused if lists have more than 10,000 classes', async () => {
    const lists = times(60, (row) => times(170 + (row % 2), (at) => `c${200 * row + at}`));
    await assert.rejects(taskOf(lists, {}), /has more than 10,000 classes/);
  });
});
