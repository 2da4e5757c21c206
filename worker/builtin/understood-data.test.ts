import assert from 'node:assert/strict';
import { cpSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { gunzipSync } from 'node:zlib';
import { checkSameEncoding } from '../data/dataset-info.ts';
import { imageFolder } from '../data/image/folder.ts';
import { libvips } from '../data/image/libraries.ts';
import { createScope, withScope } from '../data/scope.ts';
import { DataServer } from '../data/testing/data-server.ts';
import { sourceOf } from '../data/tokenizer/tokenizer.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { captureTraining } from '../graph/capture.ts';
import { unavailableReason } from '../inspect/check-inputs.ts';
import { fromPretrained } from '../models/hugging-face/from-pretrained.ts';
import { fixture, start } from '../models/hugging-face/testing/fine-tune.ts';
import type { IndexedDataset } from '../program/define.ts';
import { type BuiltinName, loadBuiltin } from '../program/load.ts';
import { parseParameters } from '../program/parameters.ts';
import { fileTokens } from './tokens.ts';

describe('what the built-in programs understand of their data', function () {
  this.timeout(120_000);
  let server: DataServer;
  beforeEach(async () => (server = await DataServer.start()));
  afterEach(() => server.close());
  const write = (name: string, rows: object[]) => server.write(name, rows.map((row) => JSON.stringify(row)).join('\n'));

  function modelWith(name: string, settings: object = {}): string {
    cpSync(fixture(name), server.path(name), { recursive: true });
    cpSync(fixture('llama3/tokenizer.json'), server.path(`${name}/tokenizer.json`));
    const config = JSON.parse(readFileSync(fixture(`${name}/config.json`), 'utf8'));
    server.write(`${name}/config.json`, JSON.stringify({ ...config, ...settings }));
    return server.path(name);
  }

  async function open(name: BuiltinName, given: Record<string, unknown>) {
    const program = await loadBuiltin(name);
    const parameters = parseParameters(program, given);
    const scope = createScope();
    const read = async (data: typeof program.data) =>
      (await withScope(scope, () => data({ parameters } as never))) as IndexedDataset;
    const datasets = [await read(program.data), await read(program.validation!.data)];
    const { classes } = datasets[0]!;
    const labelsOf = ({ numSamples, getItem }: IndexedDataset) =>
      Array.fromAsync(
        { length: numSamples },
        async (_, at) => classes![((await getItem(at, Math.random)).y as Int32Array)[0]!],
      );
    const summaries = [...scope.summaries.values()];
    return {
      classes,
      first: async () => (await datasets[0]!.getItem(0, Math.random)).x as Record<string, Int32Array>,
      labels: () => Array.fromAsync(datasets, labelsOf),
      exported: async () => (await start(program, await openTestEngine('wasm'), parameters)).training.model.pretrained!,
      lines: summaries.map(({ message }) => message),
      warnings: summaries.flatMap(({ warning }) => warning ?? []).join('\n'),
    };
  }

  describe('text-classification', () => {
    const [named, reordered, capitals] = ['named', 'reordered', 'capitals'].map((name) =>
      join(import.meta.dirname, `../data/testing/fixtures/${name}.parquet`),
    );
    const withLabels = (...labels: unknown[]) =>
      write(
        'a.jsonl',
        labels.map((label) => ({ text: 'a', label })),
      );
    const classify = (data: unknown, more: object = {}, settings: object = {}) =>
      open('text-classification', {
        model: modelWith('bert-classifier', settings),
        data,
        validationData: data,
        ...more,
      });
    const both = [
      ['pos', 'neg'],
      ['pos', 'neg'],
    ];

    it("takes each Parquet file's own names, and lists the files", async () => {
      const { classes, labels, lines } = await classify(named, { validationData: reordered });
      assert.deepEqual([classes, await labels()], [['neg', 'pos', 'absent'], both]);
      assert.match(lines[0]!, /1 dropped; read from "named.parquet";.* "neg" \(1\), "pos" \(1\), "absent" \(0\)$/);
    });

    it("aligns the names with the base model's, or with classes", async () => {
      const names = ['pos', 'absent', 'neg'];
      const id2label = Object.fromEntries(names.entries());
      const aligned = await classify(named, {}, { id2label });
      assert.deepEqual([aligned.classes, await aligned.labels()], [names, both]);
      const listed = await classify(named, { classes: names, validationData: withLabels(0, 2) });
      assert.deepEqual([listed.classes, await listed.labels()], [names, both]);
      assert.match(listed.warnings, /indices into classes, but a Parquet file has these classes in another order/);
      const inOrder = await classify(named, { classes: ['neg', 'pos', 'absent'], validationData: withLabels(1, 0) });
      assert.doesNotMatch(inOrder.warnings, /another order/);
    });

    it("keeps the base model's classes if the data spells them in another case", async () => {
      const names = ['POS', 'ABSENT', 'NEG'];
      const id2label = Object.fromEntries(names.entries());
      for (const data of [named, withLabels('pos', 'neg', 'absent')])
        for (const more of [{}, { classes: names }]) {
          const { classes, labels } = await classify(data, more, { id2label });
          assert.deepEqual([classes, (await labels())[1]!.slice(0, 2)], [names, ['POS', 'NEG']]);
        }
    });

    it("renames a file's classes by their order in classes, and aligns the other files by name", async () => {
      const { labels, warnings } = await classify(named, {
        classes: ['bad', 'good', 'absent'],
        validationData: reordered,
      });
      assert.deepEqual(await labels(), [
        ['good', 'bad'],
        ['good', 'bad'],
      ]);
      assert.match(warnings, /'neg', 'pos' \] are read as \[ 'bad', 'good' \], by their order/);
    });

    it('reads names that are numbers as indices into classes, in whatever order the file lists them', async () => {
      const numbered = join(import.meta.dirname, '../data/testing/fixtures/numbered.parquet');
      const letters = 'abcdefghijkl'.split('');
      const fromOne = letters.map((_, at) => String(at + 1));
      // The file's rows had the labels 0 to 11, in this order.
      for (const classes of [letters, fromOne, [...letters, 'm']]) {
        const { labels, warnings } = await classify(numbered, { classes, validationData: withLabels(0, 10, 2) });
        assert.deepEqual(await labels(), [classes.slice(0, 12), [0, 10, 2].map((at) => classes[at])]);
        assert.match(warnings, /^validation data: no rows of 9 of the 12 trained classes [^\n]*$/);
      }
      const numbers = letters.map((_, at) => String(at));
      assert.deepEqual((await (await classify(numbered, { classes: numbers.toReversed() })).labels())[0], numbers);
    });

    it("keeps the base model's head, which an evaluation needs, once classes lists the model's names", async () => {
      const id2label = { 0: 'bad', 1: 'good', 2: 'fair' };
      const hasNewWeights = async (more: object) =>
        (await (await classify(named, more, { id2label })).exported()).weights.some(({ origin }) => origin === 'new');
      assert.equal(await hasNewWeights({}), true);
      assert.equal(await hasNewWeights({ classes: Object.values(id2label) }), false);
    });

    it('warns if the files name different classes, until classes merges them', async () => {
      const warning = /only some of the files name the classes .*'Neg'.*set classes/;
      await assert.rejects(classify([named, capitals]), /"neg" and "Neg", which differ only in case/);
      assert.match((await classify(named, { validationData: capitals })).warnings, warning);
      assert.match((await classify([named, withLabels('mixed')])).warnings, /only some of the files name .*'mixed'/);
      assert.doesNotMatch((await classify([named, reordered])).warnings, /only some/);
      const merged = await classify([named, capitals], { classes: ['neg', 'pos', 'absent'] });
      assert.deepEqual((await merged.labels())[0], both.flat());
      assert.doesNotMatch(merged.warnings, /only some/);
    });

    it('accepts all rows once the advice of a refusal is followed', async () => {
      const rows = (name: string, ...labels: unknown[]) =>
        write(
          name,
          labels.map((label, at) => ({ text: 'a', label, kind: 'xy'[at % 2] })),
        );
      const [numbers, words, scores] = [rows('n.jsonl', 1, 0), rows('w.jsonl', 'a', 'b'), rows('s.jsonl', 'a', 2.5)];
      const all = ['neg', 'pos', 'absent'];
      const ids = rows('ids.jsonl', ...Array(10_001).keys());
      const cases: [given: object, advice: RegExp, followed: object, labels: string][] = [
        [{ data: named, classes: ['bad', 'good'] }, /list these names in classes/, { classes: all }, 'pos,neg'],
        [{ data: named, classes: ['pos', 'bad', 'x'] }, /list these names in classes/, { classes: all }, 'pos,neg'],
        [{ data: [named, numbers] }, /list the names in classes, in the order/, { classes: all }, 'pos,neg,pos,neg'],
        [{ data: words, classes: ['a', 'c'] }, /add it to classes/, { classes: ['a', 'c', 'b'] }, 'a,b'],
        [
          { data: numbers, validationData: words },
          /list all classes in classes/,
          { classes: ['0', '1', 'a', 'b'] },
          'a,b',
        ],
        [{ data: scores }, /set problemType: single_label/, { problemType: 'single_label_classification' }, 'a,2.5'],
        [{ data: rows('one.jsonl', 'a', 'a') }, /set labelColumn/, { labelColumn: 'kind' }, 'x,y'],
        [{ data: ids, validationData: words }, /set labelColumn/, { labelColumn: 'kind' }, 'x,y'],
        [{ data: { path: words, maxRows: 1 } }, /remove maxRows/, { data: words }, 'a,b'],
        [{ data: words, validationData: undefined }, /or set validationData/, { validationData: words }, 'a,b'],
      ];
      for (const [given, advice, followed, expected] of cases) {
        const run = (parameters: { data?: unknown }) => classify(parameters.data, parameters);
        await assert.rejects(run(given), advice);
        const { labels, lines } = await run({ ...given, ...followed });
        assert.equal((await labels())[1]!.join(), expected, String(advice));
        assert.doesNotMatch(lines.join(), /corrupt/);
      }
    });

    it("follows the tokenizer's truncation, and warns of the settings that it ignores", async () => {
      const data = write(
        'a.jsonl',
        [0, 1].map((label) => ({ text: 'abcdefghijkl', label })),
      );
      const run = async (name: string, settings: object, more = {}) => {
        const model = server.path(name);
        cpSync(modelWith('bert-classifier'), model, { recursive: true });
        server.write(`${name}/tokenizer_config.json`, JSON.stringify(settings));
        const json = JSON.parse(readFileSync(join(model, 'tokenizer.json'), 'utf8'));
        const [cls, sep] = ['y', 'z'].map((token) => [token, json.model.vocab[token]]);
        server.write(
          `${name}/tokenizer.json`,
          JSON.stringify({ ...json, post_processor: { type: 'BertProcessing', cls, sep } }),
        );
        const opened = await classify(data, { model, classes: ['a', 'b'], ...more });
        const ids = (await opened.first())['input_ids']!;
        return { ...opened, text: (await fromPretrained(model)).tokenizer.decode(ids).replaceAll(' ', '') };
      };
      assert.equal((await run('right', { model_max_length: 5 })).text, 'yabcz');
      assert.equal((await run('left', { model_max_length: 5, truncation_side: 'left' })).text, 'yjklz');
      const longer = await run('longer', { model_max_length: 5, truncation_side: 'left' }, { sequenceLength: 14 });
      assert.equal(longer.text, 'yabcdefghijklz');
      assert.match(longer.warnings, /model_max_length; set sequenceLength to 5/);

      await run('alias', { tokenizer_class: 'DistilBertTokenizerFast' });
      const { tokenizer } = await fromPretrained(server.path('alias'));
      assert.equal(sourceOf(tokenizer)?.config?.className, 'BertTokenizer');

      const ignored = {
        tokenizer_class: 'BertJapaneseTokenizer',
        auto_map: { AutoTokenizer: ['own.Tokenizer', null] },
        fast_tokenizer_files: ['tokenizer.5.0.0.json'],
        padding_side: 'left',
        model_input_names: ['input_ids'],
        sanitize_control_tokens: true,
      };
      const { warnings, exported } = await run('ignored', ignored);
      assert.deepEqual(warnings.match(/(?<=setting )\w+(?= is ignored)/g), Object.keys(ignored));
      const packed = (await exported()).files['tokenizer_config.json']!;
      assert.deepEqual(JSON.parse(String(gunzipSync(Buffer.from(packed, 'base64')))), {
        tokenizer_class: 'PreTrainedTokenizerFast',
        padding_side: 'right',
        model_input_names: ['input_ids', 'attention_mask'],
        sanitize_control_tokens: true,
      });
    });

    it('warns of what it assumes', async () => {
      const id2label = { 0: 'good', 1: 'bad', 2: 'fair' };
      const warningOf = async (data: string, more = {}) => (await classify(data, more, { id2label })).warnings;
      assert.match(
        await warningOf(withLabels(2, 1, 0)),
        /^training data: .*base model are assumed: 0 is 'good'.*set classes[^\n]*$/,
      );
      assert.equal(await warningOf(withLabels(2, 1, 0), { classes: ['a', 'b', 'c'] }), '');
      assert.equal(await warningOf(withLabels('fair', 'bad', 'good')), '');
      assert.match(await warningOf(withLabels(1, 2), { classes: ['a', 'b', 'c'] }), /0 is 'a', but no row has 0/);
    });

    it('refuses classes that differ only in case, and follows either line of its advice', async () => {
      const data = withLabels('Yes', 'no', 'yes');
      await assert.rejects(
        classify(data),
        /set classes: \["Yes", "no"\]; if not, set classes: \["Yes", "no", "yes"\]$/,
      );
      const labelsWith = async (...classes: string[]) => (await (await classify(data, { classes })).labels())[0];
      assert.deepEqual(await labelsWith('Yes', 'no'), ['Yes', 'no', 'Yes']);
      assert.deepEqual(await labelsWith('Yes', 'no', 'yes'), ['Yes', 'no', 'yes']);
    });

    it('takes both spellings of an accent for one class, and keeps a lone spelling', async () => {
      const [composed, decomposed] = ['n\u00e9gatif', 'ne\u0301gatif'];
      const mixed = await classify(withLabels(decomposed, 'positif', composed));
      assert.deepEqual((await mixed.labels())[0], [composed, 'positif', composed]);
      assert.deepEqual((await classify(withLabels(decomposed, 'positif'))).classes, [decomposed, 'positif']);
    });

    it('trains a class whose only row the split would hold out', async () => {
      // Only the texts xe and xi have a hash below 0.1.
      const rows = ['xa', 'xb', 'xe', 'xi'].map((text) => ({ text, label: text === 'xe' ? 'rare' : 'usual' }));
      const { labels } = await classify(write('a.jsonl', rows), { validationData: undefined });
      assert.deepEqual(await labels(), [['usual', 'usual', 'rare'], ['usual']]);
    });

    it('refuses the first rows of a sorted file if they have one class, and warns if they lack any', async () => {
      await assert.rejects(classify({ path: named, maxRows: 1 }), /has only \[ 'pos' \]; remove maxRows/);
      const path = withLabels(0, 1, 2);
      const warningOf = async (maxRows: number) =>
        (await classify({ path, maxRows }, { classes: ['a', 'b', 'c'] })).warnings;
      assert.match(await warningOf(2), /the rows within maxRows lack the classes \[ 'c' \]/);
      assert.equal(await warningOf(3), '');
    });

    it('warns of the trained classes that no source of the validation data has', async () => {
      const rowsOf = (name: string, labels: string) =>
        write(
          name,
          labels.split('').map((label) => ({ text: label, label })),
        );
      const data = [rowsOf('first.jsonl', 'abcd'), rowsOf('second.jsonl', 'efgh')];
      const warningsWith = async (more: object) => (await classify(data, more)).warnings;
      assert.equal(await warningsWith({ validationData: data, classes: 'abcdefghi'.split('') }), '');
      assert.match(
        await warningsWith({ validationData: rowsOf('few.jsonl', 'ac') }),
        /^validation data: no rows of 6 of the 8 trained classes \("b", "d", "e", "f", "g", …\), .*to validationData$/,
      );
      await assert.rejects(
        warningsWith({ validationData: undefined, validationSplit: 1 }),
        /as every class is trained/,
      );
      assert.match(
        await warningsWith({
          data: [...data, write('more.jsonl', [{ text: 'z', label: 'a' }])],
          validationData: undefined,
          validationSplit: 1,
        }),
        /no rows of 7 of the 8 trained classes .*; raise validationSplit, or set validationData$/,
      );
    });

    it('takes fractions for classes if classes lists them', async () => {
      assert.deepEqual((await classify(withLabels(1, 2.5), { classes: ['1', '2.5'] })).classes, ['1', '2.5']);
      await assert.rejects(classify(named, { config: { problem_type: 'regression' } }), /remove problem_type/);
      await assert.rejects(classify(named, { classes: ['a', 'a'] }), /a name twice/);
    });

    it("exports no setting of the base model's task", async () => {
      const stale = { problem_type: 'multi_label_classification', finetuning_task: 'sst2', _num_labels: 2 };
      const { config } = await (await classify(named, {}, stale)).exported();
      assert.deepEqual(
        Object.keys(stale).map((key) => config[key]),
        ['single_label_classification', undefined, undefined],
      );
    });
  });

  describe('image-classification', () => {
    function folderOf(name: string, ...directories: string[]): string {
      const image = join(import.meta.dirname, '../data/image/testing/rgb.jpg');
      for (const [at, directory] of directories.entries()) cpSync(image, server.path(`${name}/${directory}/${at}.jpg`));
      return server.path(name);
    }
    const classify = (data: string, more: object = {}) =>
      open('image-classification', { model: modelWith('vit'), data, validationData: data, ...more });

    it('lists the classes of each split, and what it ignores', async () => {
      const data = folderOf('vehicles', 'bus', 'train', 'train');
      server.write('vehicles/bus/a.heic', '');
      const { lines, warnings } = await classify(data, { validationData: folderOf('others', 'train') });
      assert.deepEqual(lines, [
        'training data: 3 images from vehicles; 2 classes: "bus" (1), "train" (2); ignored: 1, such as "a.heic"',
        'validation data: 1 image from others; 2 classes: "bus" (0), "train" (1)',
        'validation data: no images of 1 of the 2 trained classes ("bus")',
      ]);
      assert.equal(
        warnings,
        `${lines.at(-1)}, so the metrics may look too good; add images of every class to validationData`,
      );
      assert.equal((await classify(data)).warnings, '');
      const heldOut = await classify(data, { validationData: undefined, validationSplit: 1 });
      assert.match(heldOut.lines.join('\n'), /^training data: 2 images.*\nvalidation data: 1 image/);
    });

    it('counts hidden files as ignored, and keeps a hidden class that classes lists', async () => {
      const data = folderOf('pets', 'cat', 'dog', '.ipynb_checkpoints');
      mkdirSync(join(data, '__MACOSX/cat'), { recursive: true });
      server.write('pets/__MACOSX/cat/._0.jpg', '');
      const { lines, warnings } = await classify(data);
      assert.match(lines[0]!, /2 classes: "cat" \(1\), "dog" \(1\); ignored: 2, such as .*ipynb_checkpoints.*__MACOSX/);
      assert.equal(warnings, '');
      const classes = ['.ipynb_checkpoints', '__MACOSX', 'cat', 'dog'];
      const listed = await classify(data, { classes });
      assert.deepEqual([listed.classes, (await listed.labels())[0]], [classes, ['.ipynb_checkpoints', 'cat', 'dog']]);
    });

    it('refuses subdirectories that are not classes, unless classes lists them', async () => {
      const data = folderOf('a', 'train/cat', 'test/cat');
      for (const more of [{}, { classes: ['cat', 'dog'] }])
        await assert.rejects(classify(data, more), /are splits.*set data: \S+a\/train and validationData: \S+a\/test/);
      assert.deepEqual((await classify(data, { classes: ['train', 'test'] })).classes, ['train', 'test']);
      await assert.rejects(classify(folderOf('b', 'images/cat', 'images/dog')), /has only images; set data/);
      const labelled = folderOf('c', 'part1', 'part2');
      server.write('c/metadata.csv', 'file_name,label');
      await assert.rejects(classify(labelled), /has a metadata.csv/);
    });

    it('says what data it needs, and can be validated without a folder that is on the cluster', async () => {
      const needed = /a folder with one subdirectory per class/;
      const folder = folderOf('a', 'cat', 'dog');
      const file = server.write('a.zip', '');
      await assert.rejects(classify('owner/beans'), /write \{ path: owner\/beans, split: train \}/);
      for (const wrong of [file, server.path('absent'), 'owner/beans', { name: 'a/b' }])
        for (const more of [{}, { classes: ['cat', 'dog'] }]) {
          await assert.rejects(classify(folder, { ...more, data: wrong }), needed);
          await assert.rejects(classify(folder, { ...more, validationData: wrong }), needed);
        }
      const reasonOf = (data: string) => unavailableReason(async () => void (await classify(data)));
      assert.match((await reasonOf(server.path('absent')))!, needed);
      await assert.rejects(reasonOf(file), /is a file/);
      const program = await loadBuiltin('image-classification');
      const parameters = parseParameters(program, { model: modelWith('vit'), data: server.path('absent') });
      const { graph } = await captureTraining({ program, parameters, batchSize: 2, seed: 1 });
      assert.ok(graph.variables.length > 0);
    });

    it('accepts all images once the advice of a refusal is followed', async () => {
      const labelsOf = async (data: string, more = {}) => (await (await classify(data, more)).labels()).join(';');
      const splits = folderOf('a', 'train/cat', 'train/dog', 'test/cat');
      const message = await classify(splits).then(String, String);
      const [, data, validationData] = /set data: (\S+) and validationData: (\S+),/.exec(message)!;
      assert.equal(await labelsOf(data!, { validationData }), 'cat,dog;cat');
      assert.equal(await labelsOf(splits, { classes: ['train', 'test'] }), 'train,train,test;train,train,test');

      const pets = folderOf('b/images', 'cat', 'dog');
      await assert.rejects(classify(server.path('b')), /set data to the folder that has the subdirectories/);
      assert.equal(await labelsOf(pets), 'cat,dog;cat,dog');

      const more = { validationData: folderOf('c', 'cat', 'cow') };
      await assert.rejects(classify(pets, more), /training data lacks: cow; remove them or set classes/);
      assert.equal(await labelsOf(pets, { ...more, classes: ['cat', 'dog', 'cow'] }), 'cat,dog;cat,cow');

      rmSync(join(folderOf('b/images', 'empty'), 'empty/0.jpg'));
      await assert.rejects(classify(pets), /no images in empty; remove these directories or set classes/);
      server.write('b/images/metadata.csv', 'file_name,label');
      await assert.rejects(classify(pets), /list these in classes/);
      assert.equal(await labelsOf(pets, { classes: ['cat', 'dog'] }), 'cat,dog;cat,dog');
    });

    it('accepts the folders of a program once both have the same classes', () => {
      const [training, validation] = [folderOf('a', 'cat', 'dog'), folderOf('b', 'dog')];
      assert.throws(
        () => checkSameEncoding(imageFolder(training), imageFolder(validation)),
        /give both the same classes/,
      );
      const folders = [training, validation].map((folder) => imageFolder(folder, { classes: ['cat', 'dog'] }));
      checkSameEncoding(folders[0]!, folders[1]!);
      assert.deepEqual(
        folders.map(({ numSamples }) => numSamples),
        [2, 1],
      );
    });

    it('warns of the images whose pixels Pillow clips', async () => {
      const image = libvips()({ create: { width: 4, height: 4, channels: 3, background: 'gray' } });
      for (const [space, format, isClipped] of [
        ['grey16', 'png', true],
        ['grey16', 'tiff', true],
        ['rgb16', 'png', false],
        ['b-w', 'png', false],
      ] as const) {
        const data = folderOf(space + format, 'cat', 'dog');
        await image
          .clone()
          .toColourspace(space)
          .toFormat(format, { compression: 'none' })
          .toFile(join(data, `dog/scan.${format}`));
        const { warnings } = await classify(data);
        assert.equal(/more than 8 bits, such as "dog\/scan/.test(warnings), isClipped, space + format);
      }
    });

    it('warns of subdirectories that it does not read', async () => {
      const { warnings } = await classify(folderOf('a', 'cat', 'dog', 'cow'), { classes: ['cat', 'dog'] });
      assert.match(warnings, /'cow' \] are not read/);
    });

    it('trains on no validation or test images', async () => {
      await assert.rejects(
        classify(folderOf('a', 'cat', 'cat/test', 'dog')),
        /cat\/test is named like evaluation data/,
      );
      const data = folderOf('b', 'cat', 'dog', 'test/cat', 'test/dog');
      await assert.rejects(classify(data), /trained as a class; set validationData: \S+b\/test,/);
      const { labels, warnings } = await classify(data, { validationData: join(data, 'test') });
      assert.deepEqual(
        [await labels(), warnings],
        [
          [
            ['cat', 'dog'],
            ['cat', 'dog'],
          ],
          '',
        ],
      );
      assert.deepEqual((await classify(folderOf('c', 'invalid', 'valid/web-dev'))).classes, ['invalid', 'valid']);
    });

    it('refuses unlabelled test images beside the classes, and follows either line of its advice', async () => {
      const data = folderOf('a', 'cat', 'dog', 'test');
      await assert.rejects(
        classify(data),
        /set classes: \["cat", "dog"\]; to train it, set classes: \["cat", "dog", "test"\]/,
      );
      for (const classes of [
        ['cat', 'dog'],
        ['cat', 'dog', 'test'],
      ])
        assert.deepEqual((await (await classify(data, { classes })).labels())[0], classes);
      assert.deepEqual((await classify(folderOf('b', 'control', 'test'))).classes, ['control', 'test']);
    });

    it('joins the spellings of a class, but not its cases, and reads .gif and .jfif', async () => {
      const data = folderOf('a', 'caf\u00e9', 'cafe\u0301', 'tea');
      cpSync(join(data, 'tea/2.jpg'), join(data, 'tea/3.JFIF'));
      await libvips()(join(data, 'tea/2.jpg')).toFile(join(data, 'tea/4.gif'));
      assert.deepEqual((await (await classify(data)).labels())[0], ['caf\u00e9', 'caf\u00e9', 'tea', 'tea', 'tea']);
      await assert.rejects(classify(folderOf('b', 'Cat', 'cat', 'dog')), /"Cat" and "cat", which differ only in case/);
    });

    it('crops and flips images only if augment is set', async () => {
      const data = folderOf('a', 'left', 'right');
      const { first } = await classify(data);
      assert.deepEqual(await first(), await first());
      const augmented = await classify(data, { augment: true });
      const images = await Array.fromAsync(
        { length: 16 },
        async () => (await augmented.first()) as unknown as Uint8Array,
      );
      assert.ok(new Set(images.map((pixels) => pixels.join())).size > 1);
    });

    it('exports the interpolation that it has trained with', async () => {
      const model = modelWith('vit');
      server.write('vit/preprocessor_config.json', '{"resample": 3}');
      const data = folderOf('a', 'cat', 'dog');
      const { files } = await (await open('image-classification', { model, data, validationData: data })).exported();
      const processor = gunzipSync(Buffer.from(files['preprocessor_config.json']!, 'base64'));
      assert.equal(JSON.parse(String(processor)).resample, 2);
    });
  });

  it('warns of a string that looks like messages, and makes no chats of the other rows', async () => {
    const completion = JSON.stringify([{ role: 'assistant', content: 'a' }]);
    const data = write('a.jsonl', [
      { prompt: 'a', completion },
      { prompt: 'a', completion: 'b' },
    ]);
    const { warnings } = await open('causal-lm', { model: modelWith('llama3'), data, validationData: data });
    assert.match(warnings, /looks like messages in 1 row, but is a string, and so is read as text/);
  });

  it('counts the rows that a column excludes, and leaves out those with a blank answer', async () => {
    const data = server.write('a.csv', 'prompt,completion,train\na,b,True\na, ,True\na,c,False\na,d,False');
    const { lines } = await open('causal-lm', { model: modelWith('llama3'), data, validationData: data });
    assert.match(
      lines[0]!,
      /1 kept, .*2 marked as not trained, 1 left out because the answer is blank;.* 2 rows excluded by the column train$/,
    );
  });

  it('reads the .bin files of a folder or a signed URL as uint16, and refuses wider ids', async () => {
    const ids = Array.from({ length: 17 }, (_, at) => 300 + at);
    const read = async (file: string) =>
      (await fileTokens({ sequenceLength: 16, vocabularySize: 400 }, file)).getItem(0, Math.random);
    server.write('a.bin', Uint16Array.from(ids));
    for (const file of [server.directory, server.url('a.bin?signature')])
      assert.deepEqual((await read(file)).y, Int32Array.from(ids.slice(1)));
    const scope = createScope();
    await withScope(scope, () => read(server.directory));
    assert.deepEqual([...scope.summaries.keys()], ['training data: read from "a.bin", as uint16 ids']);
    server.write('a.idx', 'index');
    assert.deepEqual((await read(server.path('a.*'))).y, Int32Array.from(ids.slice(1)));
    await assert.rejects(read(server.write('a.bin', Uint32Array.from(ids))), /ids of 32 or 64 bits/);
  });
});
