import assert from 'node:assert/strict';
import { mkdirSync } from 'node:fs';
import { dirname } from 'node:path';
import { createScope, withScope } from '../scope.ts';
import { DataServer } from '../testing/data-server.ts';
import { openFiles } from './files.ts';
import { refuseSplitsAsClasses } from './named-splits.ts';

describe('a dataset with several splits', () => {
  let server: DataServer;
  beforeEach(async () => (server = await DataServer.start()));
  afterEach(() => server.close());

  function write(names: readonly string[]): void {
    for (const name of names) {
      mkdirSync(dirname(server.path(name)), { recursive: true });
      server.write(name, '');
    }
  }
  async function open(files: string | string[], scope = createScope()): Promise<string[]> {
    scope.host = { ...scope.host, env: { HF_ENDPOINT: server.url('') } };
    const opened = await withScope(scope, () => openFiles(files, /\.(jsonl?|tsv)$/, {}));
    return opened.map(({ name }) => name.replace(`${server.directory}/`, ''));
  }

  for (const [training, validation, ...others] of [
    [['train.jsonl'], ['test.jsonl']],
    [['my_Training1.jsonl', 'my_Training2.jsonl'], ['my-dev.jsonl'], 'test.jsonl', 'notes.jsonl'],
    [['train/a/0.jsonl', 'train/test.jsonl'], ['eval/0.jsonl']],
    [
      ['en/train.jsonl', 'fr/train.jsonl'],
      ['en/val.jsonl', 'fr/val.jsonl'],
    ],
    [['data/old-00000-of-00002.jsonl', 'data/old-00001-of-00002.jsonl'], ['data/recent-00000-of-00001.jsonl']],
    [['a_train.jsonl', 'train_b.jsonl'], ['train_eval.jsonl']],
    [['train_test_split/train.jsonl'], ['train_test_split/test.jsonl']],
    [['train_val/train/0.jsonl'], ['train_val/val/0.jsonl']],
    [['train/sql.jsonl', 'train/unit-test.jsonl', 'train/web-dev.jsonl'], ['test/all.jsonl']],
    [['train/en/unit-test.jsonl', 'train/en/web-dev.jsonl'], ['test/all.jsonl']],
    [['sql-train/a/dev-1.jsonl', 'sql-train/a/unit-test.jsonl'], ['test.jsonl']],
    [['training_data/train.jsonl'], ['training_data/test.jsonl']],
    ['train', 'test'].map((split) => Array.from('abcdefghi', (topic) => `${topic}/${split}/${topic}.jsonl`)),
  ] as [string[], string[], ...string[]][])
    it(`is refused with the locations of ${training.join()} and ${validation.join()}`, async () => {
      const all = [...training, ...validation, ...others];
      write(all);
      for (const location of [server.directory, server.path('**/*.jsonl')]) {
        const message = await open(location).then(String, String);
        const [, ...advised] = /would be mixed; set data: (.*) and validationData: (.*), or list/.exec(message) ?? [];
        const selected = await Array.fromAsync(advised, (each) => open(each.replace(/^\[|\]$/g, '').split(', ')));
        assert.deepEqual(selected, [training, validation], message);
      }
      assert.deepEqual(await open(all.map((name) => server.path(name))), all);
    });

  async function warningsOf(files: string | string[]): Promise<string> {
    const scope = createScope();
    await open(files, scope);
    return Array.from(scope.summaries.values(), ({ warning }) => warning).join();
  }

  it('is read with a warning if the folder or the start of the glob names one split', async () => {
    const topics = ['sql', 'unit-test', 'web-dev'];
    write(topics.flatMap((topic) => [`train/${topic}.jsonl`, `flat/train-${topic}.jsonl`, `train_dev/${topic}.jsonl`]));
    for (const location of ['train', 'train/', 'train/*.jsonl', 'flat/train-*.jsonl'].map((each) =>
      server.path(each),
    )) {
      const names = await open(location);
      assert.equal(names.length, 3);
      assert.match(await warningsOf(location), /unit-test.jsonl" is named like a \S+ split.*list the files/);
      assert.equal(await warningsOf(names.map((name) => server.path(name))), '');
    }
    write(topics.flatMap((topic) => [`nested/${topic}/train.jsonl`, `nested/${topic}/test.jsonl`]));
    assert.equal((await open(server.path('nested/*/train.jsonl'))).length, 3);
    for (const location of ['flat', 'flat/*train*', 'train_dev'])
      await assert.rejects(open(server.path(location)), /would be mixed/);
  });

  for (const names of [
    ['test.jsonl', 'train.jsonl'],
    ['dev_1.json', 'notes.json', 'train.2.json'],
    ['test-00000-of-00001-a1b2.jsonl', 'train-00000-of-00001-c3d4.jsonl'],
    ['test/a.jsonl', 'train/a.jsonl'],
    ['test-00000-of-00001.snappy.json', 'train.zstd.json'],
  ])
    it(`is refused in a folder of any name if it has ${names.join()}`, async () => {
      write(names.map((name) => `training_data/${name}`));
      for (const location of ['training_data', 'training_data/**'])
        await assert.rejects(open(server.path(location)), /would be mixed/);
    });

  it('has the same files as a folder and as a glob, unless the glob asks for another extension', async () => {
    write([
      'a/README.md',
      'a/dataset_info.json',
      'a/rows.json',
      'a/test.py',
      'a/z/more.json',
      'b/README.md',
      'b/1.txt',
    ]);
    for (const location of ['a', 'a/**']) {
      const scope = createScope();
      assert.deepEqual(await open(server.path(location), scope), ['a/rows.json', 'a/z/more.json']);
      const summary = 'a: ignored 3 of its 5 files: "README.md", "dataset_info.json", "test.py"';
      assert.deepEqual([...scope.summaries.keys()], [summary]);
    }
    assert.deepEqual(await open(server.path('b/*')), ['b/1.txt']);
    server.listDataset('a/b', ['main'], '1'.repeat(40), ['README.md', 'config.json', 'rows.json']);
    assert.match((await open('hf://datasets/a/b/*')).join(), /^[^,]*rows.json$/);
    assert.match((await open('hf://datasets/a/b/config.json')).join(), /config.json$/);
  });

  it('is judged only by whole words below the folder', async () => {
    const names = ['latest', 'trainer', 'train-1', 'train-2'].map((name) => `test/${name}.jsonl`).sort();
    write(names);
    for (const location of ['test', 'test/*.jsonl']) assert.deepEqual(await open(server.path(location)), names);
  });

  it('is refused if only the test data has the name of a split, and that name says nothing else', async () => {
    write(['rows.jsonl', 'web-dev.jsonl']);
    assert.match(await warningsOf(server.directory), /^"web-dev.jsonl" is named like a validation split/);
    write(['Test.jsonl']);
    await assert.rejects(
      open(server.path('[rT]*')),
      /has "Test.jsonl", .*set data: \S+rows.jsonl and validationData: \S+Test.jsonl/,
    );
    write(['nested/a.jsonl', 'nested/val/b.jsonl', 'test/a.jsonl', 'test/test.jsonl']);
    await assert.rejects(open(server.path('nested')), /has "val\/b.jsonl", which is named like evaluation data/);
    assert.equal((await open(server.path('test'))).length, 2);
  });

  it('gives a warning if other files lie beside the training data, unless they are listed', async () => {
    write(['holdout.jsonl', 'train.jsonl']);
    assert.match(await warningsOf(server.directory), /^"train.jsonl" .* together with "holdout.jsonl"; list the files/);
    assert.equal(await warningsOf([server.path('holdout.jsonl'), server.path('train.jsonl')]), '');
  });

  it('is refused on the Hub', async () => {
    const names = ['en/train/0.json', 'en/train/1.json', 'en/test/0.json'];
    server.listDataset('a/test', ['main', 'refs/convert/parquet'], '1'.repeat(40), names);
    for (const root of ['hf://datasets/a/test', 'hf://datasets/a/test@refs/convert/parquet']) {
      const advice = `set data: ${root}/en/train/*.json and validationData: ${root}/en/test/0.json,`;
      for (const glob of ['**', 'en/*/*.json'])
        await assert.rejects(open(`${root}/${glob}`), ({ message }: Error) => message.includes(advice));
      assert.equal((await open(`${root}/en/train/*.json`)).length, 2);
    }
  });

  it('is refused as an image folder only if all subdirectories are splits', () => {
    const check = (...names: string[]) => refuseSplitsAsClasses('/a', names);
    assert.throws(() => check('.cache', 'test', 'train', 'val'), /set data: \/a\/train and validationData: \/a\/val,/);
    assert.throws(() => check('train'), /set data: \/a\/train, or list/);
    check('bus', 'test', 'train');
    check('test_failed', 'test_passed');
  });

  it('has no rows in the files that describe it, and says so', async () => {
    write(['a/rows.json', 'a/dataset_info.json', 'a/more.tsv', 'b/data.arrow', 'b/state.json']);
    const scope = createScope();
    assert.deepEqual(await open(server.path('a'), scope), ['a/rows.json']);
    assert.deepEqual([...scope.summaries.keys()], ['a: ignored 2 of its 3 files: "dataset_info.json", "more.tsv"']);
    await assert.rejects(open(server.path('b')), /save_to_disk.*to_parquet/);
  });

  it('is refused if it would leave out train.tsv, unless that is a copy', async () => {
    write(['a/train.tsv', 'a/stats.json', 'b/train.tsv', 'b/train.jsonl']);
    await assert.rejects(open(server.path('a')), /may be in "train.tsv", or in "stats.json".*such as .*a\/train.tsv/);
    assert.deepEqual(await open(server.path('a/train.tsv')), ['a/train.tsv']);
    assert.deepEqual(await open(server.path('b')), ['b/train.jsonl']);
  });
});
