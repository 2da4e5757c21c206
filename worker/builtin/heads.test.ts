import assert from 'node:assert/strict';
import { cpSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createScope, withScope } from '../data/scope.ts';
import { DataServer } from '../data/testing/data-server.ts';
import type { EngineSettings } from '../engine/engine.ts';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import { fixture, start } from '../models/hugging-face/testing/fine-tune.ts';
import type { IndexedDataset } from '../program/define.ts';
import { type BuiltinName, loadBuiltin } from '../program/load.ts';
import { parseParameters, withValidationSchedule } from '../program/parameters.ts';
import { postedOf, trainSingleRank } from '../step/testing/train-single-rank.ts';

// test/round-trips/heads.test.ts compares these programs with transformers and TRL.
describe('classifiers and reward models', function () {
  this.timeout(120_000);
  let server: DataServer;
  let count = 0;
  beforeEach(async () => (server = await DataServer.start()));
  afterEach(() => server.close());

  const write = (rows: object[]) => server.write(`${count++}.jsonl`, rows.map((row) => JSON.stringify(row)).join('\n'));
  const withLabels = (...labels: unknown[]) => write(labels.map((label) => ({ text: 'a', label })));

  /** Each letter is one token, and there are no special tokens around a text. */
  function modelWith(name: string, settings: object = {}): string {
    const folder = `model-${count++}`;
    cpSync(fixture(name), server.path(folder), { recursive: true });
    cpSync(fixture('llama3/tokenizer.json'), server.path(`${folder}/tokenizer.json`));
    const config = JSON.parse(readFileSync(fixture(`${name}/config.json`), 'utf8'));
    server.write(`${folder}/config.json`, JSON.stringify({ ...config, ...settings }));
    server.write(`${folder}/chat_template.jinja`, '{% for m in messages %}{{ m.content }}.{% endfor %}');
    return server.path(folder);
  }

  async function open(name: BuiltinName, given: Record<string, unknown>) {
    const defined = await loadBuiltin(name);
    const parameters = parseParameters(defined, { validationData: given['data'], ...given });
    const program = withValidationSchedule(defined, parameters);
    const scope = createScope();
    const read = async (data: typeof program.data) =>
      (await withScope(scope, () => data({ parameters } as never))) as IndexedDataset;
    const { numSamples, getItem, classes } = await read(program.data);
    await read(program.validation!.data);
    const samples = await Array.fromAsync({ length: numSamples }, (_, at) => getItem(at, Math.random));
    const startOn = async (engine: 'wasm' | 'xla', settings?: Partial<EngineSettings>) =>
      await start(program, await openTestEngine(engine, settings), parameters, { batchSize: 1 });
    return {
      classes,
      samples,
      targets: samples.map(({ y }) => Array.from(y as Float32Array)),
      summary: [...scope.summaries.values()].flatMap(({ message, warning }) => [message, warning]).join('\n'),
      model: async () => (await startOn('wasm')).training.model.pretrained!,
      async train(engine: 'wasm' | 'xla' = 'wasm', settings?: Partial<EngineSettings>) {
        const { training, state } = await startOn(engine, settings);
        return (await trainSingleRank(training, { state, steps: 2 * numSamples })).measured.map(
          ({ metrics }) => metrics,
        );
      },
    };
  }

  const classify = (data: unknown, more: object = {}) =>
    open('text-classification', { model: modelWith('bert'), data, ...more });

  it('give each validation row of an encoder its own result, whether or not passes pack the rows', async () => {
    const textOf = (at: number) =>
      'abcdefghijklmnopqrstuvwxyz'.slice(at % 7, (at % 7) + (at % 3 === 0 ? 19 : 1 + (at % 5)));
    const data = write(Array.from({ length: 37 }, (_, at) => ({ text: textOf(at), label: at % 2 })));
    const defined = await loadBuiltin('text-classification');
    const parameters = parseParameters(defined, { model: modelWith('bert-classifier'), data, validationData: data });
    const resultsWith = async (batchSize: number) => {
      const program = withValidationSchedule(defined, parameters);
      const { training, state } = await start(program, await openTestEngine('wasm'), parameters, { batchSize });
      assert.equal(training.rowPacking !== undefined, batchSize > 1);
      const posted = postedOf(await trainSingleRank(training, { state, steps: 1 }), 'rowResults');
      const text = Buffer.concat(posted.flatMap(({ step, lines }) => (step === 0 ? [lines] : []))).toString();
      return text
        .trim()
        .split('\n')
        .map((line) => JSON.parse(line))
        .map(({ index, outcome }) => ({ row: index as number, loss: outcome.loss as number }));
    };
    const [packed, padded] = [await resultsWith(16), await resultsWith(1)];
    assert.deepEqual(
      packed.map(({ row }) => row),
      [...Array(37).keys()],
    );
    assert.ok(new Set(padded.map(({ loss }) => loss.toFixed(4))).size > 15, 'the rows have similar losses');
    for (const [at, { loss }] of packed.entries()) assert.ok(Math.abs(loss - padded[at]!.loss) < 2e-5, `row ${at}`);
  });

  describe('labels', () => {
    const several = 'multi_label_classification';
    const readings: [
      labels: unknown[],
      parameters: object,
      problemType: string,
      classes: string[],
      targets: number[][],
    ][] = [
      [[1, '2.0', 1], {}, 'single_label_classification', ['1', '2'], [[0], [1], [0]]],
      [[1, 2.5, '-1e-3'], {}, 'regression', ['label'], [[1], [2.5], [Math.fround(-0.001)]]],
      [[5, -1, 3], { problemType: 'regression' }, 'regression', ['label'], [[5], [-1], [3]]],
      [
        [['b'], [], ['b', 'a']],
        {},
        several,
        ['a', 'b'],
        [
          [0, 1],
          [0, 0],
          [1, 1],
        ],
      ],
      [
        [[2], [0, 1]],
        { classes: ['x', 'y', 'z'] },
        several,
        ['x', 'y', 'z'],
        [
          [0, 0, 1],
          [1, 1, 0],
        ],
      ],
      [
        [
          [1, 0],
          [1, 1],
        ],
        { classes: ['x', 'y'] },
        several,
        ['x', 'y'],
        [
          [1, 0],
          [1, 1],
        ],
      ],
      [
        [
          [true, false],
          [false, true],
        ],
        {},
        several,
        ['0', '1'],
        [
          [1, 0],
          [0, 1],
        ],
      ],
      [
        [
          [1, 0],
          [0, 1],
        ],
        { listFormat: 'multi-hot' },
        several,
        ['0', '1'],
        [
          [1, 0],
          [0, 1],
        ],
      ],
      [
        [
          [1, 0],
          [0, 1],
        ],
        { listFormat: 'indices' },
        several,
        ['0', '1'],
        [
          [1, 1],
          [1, 1],
        ],
      ],
      [
        ["['a', 'b c']", "['b c']", '[]'],
        {},
        several,
        ['a', 'b c'],
        [
          [1, 1],
          [0, 1],
          [0, 0],
        ],
      ],
      [
        ['[0. 1. 1.]', '[1 0 0]'],
        {},
        several,
        ['0', '1', '2'],
        [
          [0, 1, 1],
          [1, 0, 0],
        ],
      ],
      [
        ['a', ['a', 'b']],
        { problemType: several },
        several,
        ['a', 'b'],
        [
          [1, 0],
          [1, 1],
        ],
      ],
      [
        [
          [0.5, 1],
          [0, 0.25],
        ],
        { problemType: several },
        several,
        ['0', '1'],
        [
          [0.5, 1],
          [0, 0.25],
        ],
      ],
      [
        [
          [3, 3],
          [1, 4.5],
        ],
        { problemType: 'regression' },
        'regression',
        ['0', '1'],
        [
          [3, 3],
          [1, 4.5],
        ],
      ],
      [[0, 0.75], { problemType: several }, several, ['label'], [[0], [0.75]]],
    ];
    for (const [labels, parameters, problemType, classes, targets] of readings)
      it(`reads ${JSON.stringify(labels)} with ${JSON.stringify(parameters)} as ${problemType}`, async () => {
        const job = await classify(withLabels(...labels), parameters);
        assert.deepEqual([job.classes, job.targets], [classes, targets]);
        const { config } = await job.model();
        assert.deepEqual([config['problem_type'], Object.values(config['id2label']!)], [problemType, classes]);
      });

    it('refuses labels with no reading or with two, however many rows may be skipped', async () => {
      const tags = /has a label for each token.*no program for token classification/;
      const cases: [labels: unknown[], parameters: object, expected: RegExp][] = [
        [
          [
            [1, 0],
            [0, 1],
          ],
          {},
          /two readings.*listFormat: multi-hot.*listFormat: indices/,
        ],
        [
          [
            [0.5, 1],
            [0, 0.25],
          ],
          {},
          /lists of fractions.*problemType: regression.*problemType: multi_label/,
        ],
        [
          [
            [3, 3],
            [1, 4],
          ],
          {},
          /lists of one length.*problemType: regression/,
        ],
        [['a', ['a', 'b']], {}, /single values in others.*problemType: multi_label/],
        [[['a'], ['b']], { problemType: 'single_label_classification' }, /has lists.*remove problemType/],
        [
          [
            [0, 0, 3],
            [0, 1],
          ],
          {},
          tags,
        ],
        [
          [
            ['O', 'O'],
            ['O', 'B-PER'],
          ],
          {},
          tags,
        ],
        [
          [
            [1, 1],
            [0, 1],
          ],
          { classes: ['x', 'y', 'z'] },
          /not a list of 3 numbers.*a name for each number/,
        ],
        [[0.5, 1.5], { problemType: several }, /has fractions, and labels outside 0 to 1/],
        [[0, 1], { validationData: withLabels(0.5) }, /validation data has a fraction, and not a class/],
      ];
      for (const [labels, parameters, expected] of cases)
        await assert.rejects(classify(withLabels(...labels), { maxSkippedSamples: 9, ...parameters }), expected);
      await assert.rejects(classify(write([{ text: ['a', 'b'], label: [0, 1] }]), { maxSkippedSamples: 9 }), tags);
    });

    it('refuses several labels that are joined in a text, unless the text names a class', async () => {
      const parameters = { problemType: several };
      for (const joined of ['a,b', 'a; b', 'a|b', 'a b', '[a, b]', "('a', 'b')"])
        await assert.rejects(classify(withLabels('a', 'b', joined), parameters), /joined.*as a list.*set classes/);
      const classes = ['a', 'a,b'];
      assert.deepEqual((await classify(withLabels(...classes), { ...parameters, classes })).classes, classes);
      for (const labels of [
        ['a', 'a b'],
        [['a'], ['a,b']],
        ['a', "['a', 'a,b']"],
      ])
        assert.equal((await classify(withLabels(...labels), parameters)).classes!.length, 2);
    });

    it('asks whether a text that joins other labels is one class', async () => {
      for (const joined of ['a,b', 'b | a', '[a, b]', "('a', 'b')"]) {
        const data = withLabels('a', 'b', joined);
        await assert.rejects(classify(data), /may be several labels.*as a list.*single_label_classification/);
        assert.equal((await classify(data, { problemType: 'single_label_classification' })).classes!.length, 3);
      }
      assert.equal((await classify(withLabels('food', 'food, drink', 'a,b'))).classes!.length, 3);
    });

    it('says what to do with a column for each label', () =>
      assert.rejects(classify(withLabels(0, 1), { labelColumn: ['a', 'b'] }), /join such columns into one of lists/));

    it('takes more distinct scores than classes, and tells two files apart by them', async () => {
      const scores = (offset: number) => Array.from({ length: 10_100 }, (_, at) => at + offset);
      for (const offset of [0.5, 0.25])
        assert.deepEqual((await classify(withLabels(...scores(offset)))).targets.flat(), scores(offset));
    });

    it("names the labels of a Parquet file's lists", async () => {
      const job = await classify(join(import.meta.dirname, '../data/testing/fixtures/lists.parquet'));
      assert.deepEqual(
        [job.classes, job.targets],
        [
          ['joy', 'anger', 'fear'],
          [
            [1, 0, 1],
            [0, 1, 0],
            [0, 0, 0],
          ],
        ],
      );
    });

    it('keeps the one output of a cross-encoder or a regressor', async () => {
      const ranker = {
        architectures: ['BertForSequenceClassification'],
        id2label: { 0: 'LABEL_0' },
        sentence_transformers: { activation_fn: 'torch.nn.modules.linear.Identity' },
      };
      const cases: [settings: object, labels: unknown[], problemType: string, outputs: number][] = [
        [ranker, [0, 1], several, 1],
        [ranker, ['a', 'b', 'c'], 'single_label_classification', 3],
        [{ ...ranker, problem_type: 'regression' }, [1, 5], 'regression', 1],
      ];
      for (const [settings, labels, problemType, outputs] of cases) {
        const { config } = await (
          await classify(withLabels(...labels), { model: modelWith('bert', settings) })
        ).model();
        assert.deepEqual([config['problem_type'], Object.keys(config['id2label']!).length], [problemType, outputs]);
        assert.deepEqual(config['sentence_transformers'], ranker.sentence_transformers);
      }
    });
  });

  describe('pairs of texts', () => {
    const lengthOf = ({ samples }: Awaited<ReturnType<typeof open>>) =>
      (samples[0]!.x as Record<string, Int32Array>)['attention_mask']!.reduce((a, b) => a + b);

    for (const name of ['text_pair', 'hypothesis', 'sentence2', 'question2', 'text2'])
      it(`are refused until ${name} is mapped or switched off`, async () => {
        const data = write([0, 1].map((label) => ({ text: 'ab', [name]: 'cde', label })));
        await assert.rejects(classify(data), new RegExp(`textPairColumn: ${name};.*textPairColumn: false`));
        assert.equal(lengthOf(await classify(data, { textPairColumn: name })), 5);
        assert.equal(lengthOf(await classify({ path: data, columns: { text_pair: name } })), 5);
        assert.equal(lengthOf(await classify(data, { textPairColumn: false })), 2);
      });
  });

  describe('a decoder', () => {
    const words = (length: number) => Array.from({ length }, (_, at) => 'abcdefghij'.slice(at % 3, 3 + (at % 7)));
    const rows = words(24).map((text, at) => ({ text, label: at % 3 }));
    const pairs = words(12).map((chosen, at) => ({ prompt: 'q', chosen, rejected: 'z'.repeat(1 + (at % 3)) }));

    for (const [name, given] of [
      ['text-classification', rows],
      ['reward-model', pairs],
    ] as const) {
      const jobOf = (more: object) =>
        open(name, { model: modelWith('llama3'), data: write(given), sequenceLength: 32, learningRate: 0.01, ...more });

      it(`has the same metrics in ${name} with and without packing, and learns`, async () => {
        const packed = await jobOf({ packing: true });
        const padded = await jobOf({ packing: false });
        assert.ok(2 * packed.samples.length <= given.length && padded.samples.length === given.length);
        const [expected] = await padded.train();
        const [before, ...later] = await packed.train();
        for (const [metric, value] of Object.entries(expected!))
          assert.ok(Math.abs(before![metric]! - value) < 1e-5, metric);
        assert.ok(later.at(-1)!['loss']! < before!['loss']!);
      });

      it(`learns in ${name} with FP8 from almost the exact loss @native @slow`, async () => {
        const [exact] = await (await jobOf({ lora: {} })).train();
        const [before, ...later] = await (await jobOf({ lora: {}, quantization: 'fp8' })).train('xla');
        const difference = Math.abs(before!['loss']! / exact!['loss']! - 1);
        assert.ok(difference > 0 && difference < 0.01, `the loss differs by ${difference}`);
        assert.ok(later.at(-1)!['loss']! < before!['loss']!);
      });

      it(`finds the last tokens in ${name} beyond what bfloat16 can count, with QLoRA @native`, async () => {
        const long = { data: write(Array.from({ length: 8 }, () => given).flat()), sequenceLength: 640, packing: true };
        const config = { max_position_embeddings: 640, initializer_range: 1 };
        const job = await jobOf({ ...long, config, lora: {}, quantization: 'nf4' });
        const [exact] = await job.train('xla');
        const [rounded] = await job.train('xla', { precision: 'bfloat16' });
        assert.ok(
          Math.abs(rounded!['loss']! / exact!['loss']! - 1) < 0.02,
          `${rounded!['loss']} and ${exact!['loss']}`,
        );
      });
    }

    it('drops a text without tokens, and a preference pair that does not fit', async () => {
      const model = modelWith('llama3');
      const data = write([...rows, { text: '', label: 0 }]);
      assert.match((await open('text-classification', { model, data })).summary, /24 kept, 0 cut, 1 dropped/);
      const long = write([...pairs, { prompt: 'q', chosen: 'a'.repeat(30), rejected: 'b' }]);
      const { summary } = await open('reward-model', { model, data: long, sequenceLength: 32 });
      assert.match(summary, /1 of 13 rows was dropped; a sequenceLength of 35 would keep all/);
    });

    it('reads the same tokens for a reward from every layout of pairs', async () => {
      const user = { role: 'user', content: 'q' };
      const [chosen, rejected] = ['a', 'b'].map((content) => ({ role: 'assistant', content }));
      const inputsOf = async (row: object) =>
        (await open('reward-model', { model: modelWith('llama3'), data: write([row]) })).samples[0]!.x;
      const layouts = [
        { chosen: [user, chosen], rejected: [user, rejected] },
        { prompt: 'q', chosen: [user, chosen], rejected: [user, rejected] },
        { messages: [user], chosen, rejected },
        {
          conversations: [{ from: 'human', value: 'q' }],
          chosen: { from: 'gpt', value: 'a' },
          rejected: { from: 'gpt', value: 'b' },
        },
        { instruction: 'q', chosen: 'a', rejected: 'b' },
      ];
      const expected = await inputsOf({ prompt: [user], chosen: [chosen], rejected: [rejected] });
      for (const row of layouts) assert.deepEqual(await inputsOf(row), expected);
      const texts = await inputsOf({ prompt: 'q', chosen: 'a', rejected: 'b' });
      assert.deepEqual(await inputsOf({ chosen: 'qa', rejected: 'qb' }), texts);
      assert.ok(await inputsOf({ chosen: 'a', rejected: 'b' }));
      await assert.rejects(inputsOf({ question: 'q', chosen: 'a', rejected: 'b' }), /"question".*instruction: NAME/);
      const path = write([{ id: 'x', chosen: 'a', rejected: 'b' }]);
      const openWith = (data: object) => open('reward-model', { model: modelWith('llama3'), data });
      await assert.rejects(openWith({ path }), /columns: { prompt: false }/);
      const { samples } = await openWith({ path, columns: { prompt: false } });
      assert.deepEqual(samples[0]!.x, await inputsOf({ chosen: 'a', rejected: 'b' }));
    });
  });

  it('refuse a model that cannot have the head', async () => {
    const data = withLabels(0, 1);
    await assert.rejects(
      classify(data, { model: modelWith('granite') }),
      /no …ForSequenceClassification for the type granite/,
    );
    await assert.rejects(open('reward-model', { model: modelWith('bert'), data }), /needs a decoder/);
    const classifier = modelWith('llama3', { architectures: ['LlamaForSequenceClassification'] });
    await assert.rejects(open('causal-lm', { model: classifier, data }), /it is a classifier/);
  });
});
