import assert from 'node:assert/strict';
import { parse } from 'yaml';
import type { History } from '../../checkpoint/history.ts';
import type { JobIdentity } from '../../checkpoint/identity.ts';
import type { AdapterSource, PretrainedInfo } from '../../program/pretrained.ts';
import { licenseIn } from '../hugging-face/license.ts';
import { modelCard } from './model-card.ts';

const commit = 'a'.repeat(40);
const pretrained: PretrainedInfo = {
  source: { name: 'Qwen/Qwen3-8B', commit },
  config: { architectures: ['Qwen3ForCausalLM'] },
  adapterConfig: { r: 8, lora_alpha: 16, lora_dropout: 0 },
  weights: [],
  files: {},
};
const sources = [
  { path: '/home/private/my chats.jsonl' },
  { path: 'private/relative.jsonl' },
  'https://private.example/other.csv#private',
  { path: 'openai/gsm8k', subset: 'main' },
  { path: 'hf://datasets/trl-lib/Capybara/data/*.parquet' },
  { path: 'https://private.example/private/rows.csv?signature=private' },
];
const history: History = {
  job: 'sft',
  program: 'causal-lm',
  workers: 2,
  globalBatchSize: 4,
  time: '2026-01-01T00:00:00Z',
  spans: [{ step: 30, steps: 1, loss: 0.25, seconds: 1, waitedSeconds: 0 }],
  validations: [{ step: 30, metrics: { loss: 0.5 }, isBest: true }],
  recipe: {
    data: JSON.stringify(sources),
    validationData: 's3://private/validation.jsonl',
    chatTemplate: '../private/own.jinja',
    prompts: `["Is hf_${'x'.repeat(34)} | mine?"]`,
    addedTokens: '["/think"]',
    learningRate: '0.003',
  },
};
const metadataOf = (card: string) => parse(card.split('---\n')[1]!);

describe('a model card', () => {
  it('identifies the earlier stage, the data and the license, but no folder', () => {
    const license = { id: 'other', name: 'research' };
    const source = { name: '/secret/models/a/sft', job: 'sft', jobUid: 'uid-1', jobDigest: 'abc123', license };
    const aspects = { dataRows: 'd1', dataFiles: 'unused', validationInputs: 'v1', validationTargets: 'v2' };
    const identity = { aspects, dataPlan: { sourceDigests: ['s1', 's2'] } } as unknown as JobIdentity;
    const card = modelCard({ ...pretrained, source }, history, { identity });
    for (const text of [
      '\nbase_model_license: "other"\nbase_model_license_name: "research"\n',
      '| base model | the model of job sft (UID uid-1, weights abc123) |',
      '| license of the base model | research |',
      '| digest of each data source | s1, s2 |\n| digest of the training data | d1 |',
      '| digest of the validation data | v1 v2 |',
    ])
      assert.ok(card.includes(text), text);
    assert.doesNotMatch(card, /\/secret/);
  });

  it("chooses no license for the user's model, but passes that of its base model on to the next stage", () => {
    const license = { id: 'other', name: 'research' };
    const card = modelCard({ ...pretrained, source: { name: 'Qwen/Qwen3-8B', commit, license } }, history);
    assert.deepEqual([metadataOf(card).license, metadataOf(card).license_name], [undefined, undefined]);
    assert.deepEqual(licenseIn(card), license);
    assert.deepEqual(licenseIn(card.replace('---\n', '---\nlicense: mit\n')), { id: 'mit' });
  });

  it('lists the lossy settings of earlier attempts and stages', () => {
    const [int4, bfloat16] = ['communication.quantization: Int4', 'communication.gradientPrecision: BFloat16'];
    const config = { ...pretrained.config, _hayate: { lossySettings: [bfloat16] } };
    const card = modelCard({ ...pretrained, config }, { ...history, earlierLossySettings: [int4] });
    assert.ok(card.includes(`| lossy settings of earlier attempts | ${int4} |`), card);
    assert.ok(card.includes(`| lossy settings of earlier stages | ${bfloat16} |`), card);
    assert.doesNotMatch(modelCard(pretrained, history), /lossy/);
  });

  it('does not imply that an earlier stage was lossless if that stage has passed on no settings', () => {
    const ofJob = { name: '/volume/models/default/sft', job: 'sft' };
    for (const card of [
      modelCard({ ...pretrained, source: ofJob }, history),
      modelCard({ ...pretrained, source: { name: 'Qwen/Qwen3-8B', adapter: ofJob as AdapterSource } }, history),
      modelCard({ ...pretrained, config: { ...pretrained.config, _hayate: { base: pretrained.source } } }, history),
      modelCard(pretrained, { ...history, recipe: { 'initial weights': 'the model of job sft' } }),
    ])
      assert.ok(card.includes('| lossy settings of earlier stages | see the records of those stages |'), card);
  });

  it('has the base model, the data, the settings and the final metrics', () => {
    const card = modelCard(pretrained, history);
    assert.deepEqual(metadataOf(card), {
      library_name: 'peft',
      pipeline_tag: 'text-generation',
      base_model: 'Qwen/Qwen3-8B',
      base_model_relation: 'adapter',
      datasets: ['openai/gsm8k', 'trl-lib/Capybara'],
      tags: ['hayate', 'lora'],
    });
    for (const part of [
      commit,
      'my chats.jsonl',
      'rows.csv',
      '"/think"',
      '| learningRate | 0.003 |',
      'after step 30 | 0.5',
    ])
      assert.ok(card.includes(part), `${part} is missing in ${card}`);
  });

  it("warns that a pipeline has the base model's class names, only for a classifier's adapter", () => {
    const classifier = { ...pretrained, config: { architectures: ['BertForSequenceClassification'] } };
    const cards = [
      modelCard(classifier, history),
      modelCard(classifier, history, { merge: true }),
      modelCard(pretrained, history),
    ];
    assert.deepEqual(
      cards.map((card) => card.includes("the base model's class names")),
      [true, false, false],
    );
  });

  it("names the stop tokens of a language model's adapter, but not of a classifier's", () => {
    const stopping = { ...pretrained, hasOwnStopTokens: true, files: { 'generation_config.json': '' } };
    const classifier = { ...stopping, config: { architectures: ['BertForSequenceClassification'] } };
    assert.match(modelCard(stopping, history), /stops at other tokens/);
    assert.doesNotMatch(modelCard(classifier, history), /stops at other tokens/);
  });

  it('names the version of PEFT that loads trained token rows, only for an adapter that has such rows', () => {
    const adapterConfig = { ...pretrained.adapterConfig, trainable_token_indices: { embed_tokens: [2] } };
    const withRows = { ...pretrained, adapterConfig };
    assert.match(modelCard(withRows, history), /PEFT 0\.15\.0 or newer.*--merge/);
    assert.doesNotMatch(modelCard(withRows, history, { merge: true }), /PEFT 0/);
    assert.doesNotMatch(modelCard(pretrained, history), /PEFT 0/);
  });

  it('has no secret and no location', () => {
    const source = { name: '/private/base', adapter: { name: 's3://private/sft' } as AdapterSource };
    const card = modelCard({ ...pretrained, source }, history);
    assert.doesNotMatch(card, /private|xxxx/);
    assert.equal(metadataOf(card).base_model, undefined);
  });

  it("names the first stage's base for a model that is merged into that of a job", () => {
    const source = { name: '/volume/models/default/full', job: 'full' };
    const config = { ...pretrained.config, _hayate: { base: pretrained.source } };
    const card = modelCard({ ...pretrained, source, config }, history, { merge: true });
    assert.partialDeepStrictEqual(metadataOf(card), { library_name: 'transformers', base_model: 'Qwen/Qwen3-8B' });
    assert.match(card, /the model of job full/);

    const ofAdapter = modelCard({ ...pretrained, source, config }, history);
    assert.match(ofAdapter, /A LoRA adapter for the model of job full/);
    assert.equal(metadataOf(ofAdapter).base_model, undefined);
  });
});
