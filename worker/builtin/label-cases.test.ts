import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { cpSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { PlannedData } from '../data/plan/data-plan.ts';
import type { ScoredDataset } from '../data/results/row-result.ts';
import { createScope, withScope } from '../data/scope.ts';
import { DataServer } from '../data/testing/data-server.ts';
import { fixture } from '../models/hugging-face/testing/fine-tune.ts';
import { loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';

/** Has a column of texts, one of images, and one for each case. See generate.py beside it. */
const file = join(import.meta.dirname, '../data/testing/fixtures/label-cases.parquet');
const sky = ['sun', 'moon', 'tide'];
const head = { id2label: Object.fromEntries(sky.entries()) };
const ownHead = { ...head, _hayate: { lowestTrainedHash: 0.1 } };
const stars = { id2label: { 0: '1', 1: '2', 2: '3' } };

/** The column, the job, the classes of the first three rows or else the refusal, and the warning. */
const cases: [string, Record<string, unknown>, string | RegExp, RegExp?][] = [
  ['names', {}, 'sun moon tide'],
  ['indices', {}, '0 1 2'],
  ['indices', { classes: sky }, 'sun moon tide'],
  ['indices', { head }, 'sun moon tide', /those of the base model are assumed/],
  ['indices', { head, steps: 0 }, 'sun moon tide', /those of the model are assumed/],
  ['indices', { head, steps: 0, validationData: file }, 'sun moon tide', /those of the model are assumed/],
  ['fromOne', { classes: sky }, 'moon tide moon', /no row has 0/],
  ['fromOne', { head: stars }, /set numericLabels: names; .*set numericLabels: indices$/],
  ['fromOne', { head: stars, numericLabels: 'indices' }, '2 3 2'],
  ['listed', {}, 's m t'],
  ['listed', { classes: sky }, 'sun moon tide', /by their order/],
  ['numbered', { classes: sky }, 'sun tide moon'],
  ['unlabelled', {}, /has -1 in 25\.0 % of the rows/],
  ['unlabelled', { classes: sky }, 'sun moon tide'],
  ['hidden', { head, steps: 0 }, /column hidden of the validation data has '-1'/],
  ['cases', {}, /differ only in case/],
  ['one', {}, /has only \[ 'sun' \]/],
  ['typo', { head }, 'sun moon tide'],
  ['typo', { head, steps: 0 }, /has \[ 'snu' \], but the model has the classes/],
  [
    'typo',
    { head: ownHead },
    /correct \[ 'snu' \] and set classes: \["sun", "moon", "tide"\]; .*"snu", "sun", "tide"\]$/,
  ],
  ['typo', { head: ownHead, classes: ['moon', 'snu', 'sun', 'tide'] }, 'sun moon tide'],
  ['two', { head: ownHead }, /keep that head, set classes: \["sun", "moon", "tide"\]; .*classes: \["0", "1"\]$/],
  ['two', { head: ownHead, classes: sky }, 'sun moon sun'],
  ['other', { head: ownHead }, 'rope sail rope'],
];

describe('the labels of texts and of images in Parquet', () => {
  let server: DataServer;
  before(async () => (server = await DataServer.start()));
  after(() => server.close());

  async function read(isText: boolean, labelColumn: string, { head, steps = 1, ...given }: Record<string, unknown>) {
    const name = randomUUID();
    cpSync(fixture(isText ? 'llama3' : 'vit'), server.path(name), { recursive: true });
    const config = JSON.parse(readFileSync(server.path(`${name}/config.json`), 'utf8'));
    const architecture = isText && head !== undefined && { architectures: ['LlamaForSequenceClassification'] };
    server.write(`${name}/config.json`, JSON.stringify({ ...config, ...architecture, ...(head as object) }));
    const program = await loadBuiltin(isText ? 'text-classification' : 'image-classification');
    const parameters = parseParameters(program, {
      model: server.path(name),
      data: file,
      labelColumn,
      ...(steps !== 0 && { validationSplit: 0 }),
      ...(isText && { problemType: 'single_label_classification', packing: false }),
      ...given,
    });
    const scope = { ...createScope(), length: { steps: Number(steps), globalBatchSize: 2 } };
    scope.host = { ...scope.host, env: { HAYATE_TOKEN_CACHE: server.path('cache') } };
    const dataset = await withScope(scope, () => program.data({ parameters } as never));
    const { numSamples, rowsOf, planned } = dataset as ScoredDataset & { planned: PlannedData };
    const { task, sources } = planned.plan;
    const outputs = [new Float32Array(task!.outputs.length)];
    const results = Array.from({ length: numSamples }, (_, index) => rowsOf({ index, outputs })).flat();
    return {
      task,
      labels: results.toSorted((a, b) => a.index - b.index).map(({ outcome }) => 'label' in outcome && outcome.label),
      warnings: sources.flatMap(({ warnings }) => warnings).join('; '),
      shown: [...scope.summaries.values()].map(({ warning }) => warning).join(),
    };
  }

  for (const [column, job, expected, warning = /^$/] of cases)
    it(`are read alike in the column ${column}, with ${JSON.stringify({ ...job, validationData: 'validationData' in job })}`, async () => {
      if (typeof expected !== 'string') {
        const refusalOf = (isText: boolean) => read(isText, column, job).then(() => 'none', String);
        assert.match(await refusalOf(true), expected);
        return assert.equal(await refusalOf(false), await refusalOf(true));
      }
      const { shown: shownForTexts, ...ofTexts } = await read(true, column, job);
      const { shown: shownForImages, ...ofImages } = await read(false, column, job);
      assert.deepEqual(ofImages, ofTexts);
      assert.equal(ofTexts.labels.slice(0, 3).join(' '), expected);
      assert.match(ofTexts.warnings, warning);
      for (const shown of [shownForTexts, shownForImages]) assert.ok(shown.includes(ofTexts.warnings), shown);
    });
});
