import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { sourceOf } from '../../data/tokenizer/tokenizer.ts';
import type { TokenizerJson } from '../../data/tokenizer/tokenizer-config.ts';
import { openEngine } from '../../engine/open.ts';
import { defaultStorage } from '../../io/storage/open-storage.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { isCopiedFile } from '../../program/pretrained.ts';
import { trainedModel, writeModel } from '../export/write-model.ts';
import { planAddedTokens } from './added-tokens.ts';
import { fromPretrained } from './from-pretrained.ts';
import { fixture, start } from './testing/fine-tune.ts';
import { transformersPython } from './testing/python.ts';

interface Base {
  model: 'bert' | 'llama3';
  json: object;
  /** The contents of tokenizer_config.json. */
  settings: object;
  /** Words and entries of the vocabulary that the tokenizer knows, each with the token whose row is trained. */
  known: Record<string, string>;
}

const flags = { single_word: false, lstrip: false, rstrip: false, normalized: false, special: true };
const steps = { normalizer: null, pre_tokenizer: null, post_processor: null, decoder: null };
const letters = Array.from('abcdefghijklmnopqrstuvwxyzAEHLMNORSVY.,-#');
const plainClass = { tokenizer_class: 'PreTrainedTokenizerFast' };

const bertTokens = ['[PAD]', '[UNK]', '[CLS]', '[SEP]', '[MASK]'];
const longerPieces = ['yes', 'no', 'harm', '##ing', '[unused1]', '<e1>'];
const wordPieces = [...bertTokens, ...letters, ...letters.map((letter) => `##${letter}`), ...longerPieces];
const wordPiece = {
  ...steps,
  added_tokens: bertTokens.map((content, id) => ({ id, content, ...flags })),
  decoder: { type: 'WordPiece', prefix: '##', cleanup: true },
  model: {
    type: 'WordPiece',
    unk_token: '[UNK]',
    continuing_subword_prefix: '##',
    max_input_chars_per_word: 100,
    vocab: Object.fromEntries(wordPieces.map((piece, id) => [piece, id])),
  },
};
const bertDecoder = Object.fromEntries(wordPiece.added_tokens.map(({ id, ...token }) => [id, token]));

const metaspace = { type: 'Metaspace', replacement: '▁', prepend_scheme: 'always', split: true };
const unigramPieces = ['<unk>', '▁', ...letters, '▁yes', 'yes', '▁no', '▁harm', 'ing'];
const unigram = {
  added_tokens: [{ id: 0, content: '<unk>', ...flags }],
  normalizer: { type: 'NFKC' },
  pre_tokenizer: metaspace,
  post_processor: null,
  decoder: metaspace,
  model: { type: 'Unigram', unk_id: 0, vocab: unigramPieces.map((piece) => [piece, -1]) },
};
const knownToUnigram = { yes: '▁yes', no: '▁no', harm: '▁harm', ing: 'ing' };

const bases = {
  'uncased WordPiece': {
    model: 'bert',
    json: wordPiece,
    settings: { do_lower_case: true },
    known: { yes: 'yes', Yes: 'yes', no: 'no', HÁRM: 'harm', '##ing': '##ing', '##ING': '##ing', '[SEP]': '[SEP]' },
  },
  'cased WordPiece': {
    model: 'bert',
    json: wordPiece,
    settings: { do_lower_case: false, added_tokens_decoder: bertDecoder },
    known: { yes: 'yes', no: 'no', harm: 'harm', '##ing': '##ing' },
  },
  'byte-level BPE': {
    model: 'llama3',
    json: JSON.parse(readFileSync(fixture('tokenizers.json'), 'utf8')).tokenizers.byte_level,
    settings: plainClass,
    known: { sky: 'sky', caf: 'caf', ' caf': 'Ġcaf', Ġ12: 'Ġ12', '</think>': '</think>' },
  },
  "a decoder's Unigram": { model: 'llama3', json: unigram, settings: plainClass, known: knownToUnigram },
  "an encoder's Unigram": { model: 'bert', json: unigram, settings: plainClass, known: knownToUnigram },
} satisfies Record<string, Base>;

/** No tokenizer above knows these words. WordPiece encodes `Ωmega` as one unknown token. */
const newWords = ['velmora', 'Velmora', 'mora', '##mora', 'Ωmega', 'naïve', 'sea lane', '<verdict>', '疾風', '\n\n\n'];
/** WordPiece has these entries, at least in lower case, but splits them in a text. They are new to the others. */
const bracketed = ['[unused1]', '[UNUSED1]', '<e1>'];

let root: string;
let count = 0;
const newFolder = () => join(root, String(count++));

function folderOf({ model, json, settings }: Base, files: Record<string, string> = {}): string {
  const folder = newFolder();
  cpSync(fixture(model), folder, { recursive: true });
  const all = { 'tokenizer.json': JSON.stringify(json), 'tokenizer_config.json': JSON.stringify(settings), ...files };
  for (const [file, content] of Object.entries(all)) writeFileSync(join(folder, file), content);
  return folder;
}

/** Opens a model with an embedding that is large enough for each tokenizer. */
const open = (folder: string, addedTokens: string[]) =>
  fromPretrained(folder, { addedTokens, config: { vocab_size: 330 } });

/** Exports the initial weights of a job with LoRA, as an adapter and merged. */
async function exported(base: Base, addedTokens: string[]) {
  const folder = folderOf(base);
  const { build, tokenizer } = await open(folder, addedTokens);
  const ids = new Int32Array(4);
  const x = base.model === 'bert' ? { input_ids: ids, attention_mask: ids, token_type_ids: ids } : ids;
  const program: TrainingProgram = {
    model: (tf) => build(tf, { sequenceLength: 2, lora: { rank: 1 } }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    *data() {
      yield { x, y: ids };
    },
  };
  const { training, state } = await start(program, await openEngine('wasm'));
  const trained = trainedModel(training.model, state);
  const adapter = newFolder();
  const merged = newFolder();
  await writeModel(adapter, trained, ['huggingface'], defaultStorage);
  await writeModel(merged, trained, ['huggingface'], defaultStorage, { merge: true });
  return { folder, tokenizer, adapter, merged };
}

const read = (folder: string, file: string) => readFileSync(join(folder, file), 'utf8');
const copiedFilesOf = (folder: string) =>
  readdirSync(folder).flatMap((file) => (isCopiedFile(file) ? [[file, read(folder, file)]] : []));

/** Generates texts that have the words in several cases, alone, beside punctuation and inside other words. */
function textsWith(words: string[]) {
  const spellings = words.flatMap((word) => [word, word.toUpperCase(), word.toLowerCase()]);
  const surroundings = fc.constantFrom('', ' ', '  ', '\n', '.', ', ', '-', 'p', 'acy ', 'ing');
  const part = fc.tuple(surroundings, fc.constantFrom(...spellings), surroundings);
  return fc.array(part, { minLength: 1, maxLength: 4 }).map((parts) => parts.flat().join(''));
}

async function addedTokensOf(folder: string, addedTokens: string[]): Promise<TokenizerJson['added_tokens']> {
  return JSON.parse(sourceOf((await open(folder, addedTokens)).tokenizer)!.text).added_tokens;
}

describe('addedTokens', function () {
  this.timeout(600_000);
  before(() => (root = mkdtempSync(join(tmpdir(), 'hayate-added-tokens-'))));
  after(() => rmSync(root, { recursive: true }));

  for (const [name, base] of Object.entries<Base>(bases)) {
    const knownWords = Object.keys(base.known);
    const texts = textsWith([...knownWords, ...newWords, ...bracketed]);

    it(`trains the rows of known words, and changes no text's ids, with ${name}`, async () => {
      const folder = folderOf(base);
      const { tokenizer: original } = await open(folder, []);
      const { ids, additions } = planAddedTokens(knownWords, original, undefined);
      const knownIds = Object.values(base.known).map((token) => original.tokenToId(token));
      assert.deepEqual([ids, additions], [knownIds, []]);
      const { tokenizer } = await open(folder, knownWords);
      fc.assert(fc.property(texts, (text) => assert.deepEqual(tokenizer.encode(text), original.encode(text))));
    });

    it(`gives the ids of AutoTokenizer on the export, with ${name} @e2e @slow`, async () => {
      const mixedLists = fc.sample(
        fc.shuffledSubarray([...knownWords, ...newWords, ...bracketed], { minLength: 1 }),
        12,
      );
      const knownLists = fc.sample(fc.shuffledSubarray(knownWords, { minLength: 1 }), 3);
      const samples = fc.sample(texts, 300);
      const comparisons = [];
      for (const list of [...mixedLists, ...knownLists]) {
        const { folder, tokenizer, adapter, merged } = await exported(base, list);
        assert.deepEqual(copiedFilesOf(adapter), copiedFilesOf(merged));
        comparisons.push({ list, tokenizer, folder: merged });
        // With only known words, the job must also have the ids of the base model's tokenizer.
        if (knownLists.includes(list)) comparisons.push({ list, tokenizer, folder });
      }
      const script = `
import json, sys, transformers
folders, texts = json.load(sys.stdin)
print(json.dumps([transformers.AutoTokenizer.from_pretrained(folder)(texts)["input_ids"] for folder in folders]))`;
      const input = JSON.stringify([comparisons.map(({ folder }) => folder), samples]);
      const expected = JSON.parse(String(execFileSync(transformersPython(), ['-c', script], { input, stdio: 'pipe' })));
      for (const [at, { list, tokenizer }] of comparisons.entries())
        for (const [row, text] of samples.entries())
          assert.deepEqual({ list, text, ids: tokenizer.encode(text) }, { list, text, ids: expected[at][row] });
    });
  }

  it("normalizes an encoder's new words, except white space, and gives two spellings one row", async () => {
    const base = bases['uncased WordPiece'];
    const added = await addedTokensOf(folderOf(base), ['Velmora', 'velmora', '\n', 'Ωmega']);
    assert.deepEqual(
      added.slice(bertTokens.length).map(({ id, content, normalized }) => [id, content, normalized]),
      [
        [wordPieces.length, 'Velmora', true],
        [wordPieces.length + 1, '\n', false],
        [wordPieces.length + 2, 'Ωmega', true],
      ],
    );
  });

  it('keeps an entry in brackets whole, with the id that it has in the vocabulary', async () => {
    const folder = folderOf(bases['uncased WordPiece']);
    const ids = ['[unused1]', 'yes', '<e1>'].map((piece) => wordPieces.indexOf(piece));
    for (const list of [['[unused1]', '<e1>'], ['[UNUSED1]', '<e1>'], bracketed]) {
      const { tokenizer } = await open(folder, list);
      assert.deepEqual(tokenizer.encode('[unused1] yes<e1>', { addSpecialTokens: false }), ids);
      assert.equal(tokenizer.vocabSize, wordPieces.length);
    }
  });

  it("does not normalize a decoder's new words", async () => {
    const added = await addedTokensOf(folderOf(bases["a decoder's Unigram"]), ['velmora']);
    assert.deepEqual(added.at(-1), { ...flags, id: unigramPieces.length, content: 'velmora', special: false });
  });

  it('does not use a new token as a piece of WordPiece', async () => {
    const { tokenizer } = await open(folderOf(bases['cased WordPiece']), ['##mora']);
    const ids = ['yes', '##m', '##o', '##r', '##a', '##mora'].map((piece) => tokenizer.tokenToId(piece));
    assert.deepEqual(tokenizer.encode('yesmora ##mora', { addSpecialTokens: false }), ids);
  });

  it('keeps the marks of a token that the tokenizer lists as added, also in added_tokens.json', async () => {
    const files = { 'chat_template.jinja': templateWith('</think>'), 'added_tokens.json': '{"<old>": 311}' };
    const added = await addedTokensOf(folderOf(bases['byte-level BPE'], files), ['</think>', '<old>', '<s>']);
    assert.deepEqual(
      added.map(({ content, special, normalized }) => [content, special, normalized]),
      [
        ['<s>', true, false],
        ['</s>', true, false],
        ['</think>', false, true],
        ['<old>', false, true],
      ],
    );
  });

  const words = ['helpful', 'no', '<think>', '</answer>', '</call>', '<|unused|>', '>', ']'];
  const markers = ['<|start|>', '<end>', 'END', 'D', '[CALL]', 'sky'];
  const templates: [what: string, template: string, endsOfTurns: string[]][] = [
    ['a marker', templateWith('<end>\n'), ['<end>']],
    ['a marker that is built from parts', templateWith("{{ '<e' + 'nd>' }}"), ['<end>']],
    ['a word', templateWith(' END\n'), ['END']],
    ['a known word', templateWith('sky'), ['sky']],
    ['a closing tag and a marker', templateWith('</answer><end>'), ['<end>']],
    ['a marker only in the last turn', templateWith('{% if loop.last %}END{% endif %}'), ['END']],
    ['another marker after tool calls', templateWith('<end>', '[CALL]'), ['<end>', '[CALL]']],
    ['no marker after tool calls', templateWith('<end>', ''), ['<end>']],
    ["the tokenizer's own token", templateWith('END</s>'), []],
    ['markers that are not listed', templateWith('<other>', '[OTHER]'), []],
  ];
  for (const [what, template, endsOfTurns] of templates)
    it(`marks only <|start|> and the last token of a turn as special, if a turn ends with ${what}`, async () => {
      const folder = folderOf(bases['byte-level BPE'], { 'chat_template.jinja': template });
      const { tokenizer } = await open(folder, [...words, ...markers]);
      const specials = new Set(sourceOf(tokenizer)!.specials.values());
      assert.deepEqual(specials, new Set(['<s>', '</s>', '<|start|>', ...endsOfTurns]));
      for (const end of endsOfTurns) assert.ok(tokenizer.stopTokenIds!.includes(tokenizer.tokenToId(end)), end);
    });

  const endsWithoutStopping: [what: string, template: string][] = [
    ['ends earlier turns', templateWith('{% if loop.last %}END{% else %}<end>{% endif %}')],
    ['is always followed by a prompt', `${templateWith('<end>')}<|start|>assistant`],
    [
      'follows the only tool call that is allowed',
      `{% if messages[-1].tool_calls | length > 1 %}{{ raise_exception('one') }}{% endif %}${templateWith('END', '<end>')}`,
    ],
  ];
  for (const [what, template] of endsWithoutStopping)
    it(`marks a marker as special that ${what}`, async () => {
      const added = await addedTokensOf(
        folderOf(bases['byte-level BPE'], { 'chat_template.jinja': template }),
        markers,
      );
      assert.equal(added.find(({ content }) => content === '<end>')!.special, true);
    });

  it('exports the same tokenizer files with an adapter as with the merged model @integration', async () => {
    const { tokenizer, adapter, merged } = await exported(bases['cased WordPiece'], ['velmora', 'yes']);
    assert.equal(read(merged, 'tokenizer.json'), sourceOf(tokenizer)!.text);
    assert.deepEqual(copiedFilesOf(adapter), copiedFilesOf(merged));
  });
});

/** A template whose source contains `helpful`, `no` and `<think>`. */
function templateWith(end: string, endOfCalls = end): string {
  return (
    'Be helpful.{% for m in messages %}<|start|>{{ m.role }}<think>{{ m.content }}' +
    `{% if not m.tool_calls %}${end}{% else %}` +
    `{% for call in m.tool_calls %}{{ call.function.name }}</call>{% endfor %}${endOfCalls}{% endif %}{% endfor %}`
  );
}
