import { z } from 'zod';
import { openFiles } from '../data/shards/files.ts';
import { ChatTemplate } from '../data/text/chat-template.ts';
import type { Corpus } from '../data/text/corpus.ts';
import { columnsOf, type Document, detectFormat, documentOf, textFormats } from '../data/text/documents.ts';
import { readRows, textExtensions } from '../data/text/rows.ts';
import { packedSamples, paddedSamples } from '../data/text/samples.ts';
import { openCorpus } from '../data/text/text-dataset.ts';
import type { Tf } from '../engine/tf.ts';
import { modelError } from '../model-files/hugging-face/config.ts';
import { loadChatTemplate } from '../model-files/hugging-face/tokenizer-files.ts';
import type { CompletionOptions } from '../program/completions.ts';
import { defineTraining } from '../program/define.ts';
import { ProgramError } from '../program/program-error.ts';
import { fineTuningParameters, openModel, optimizer, validationStride } from './fine-tuning.ts';

const schema = fineTuningParameters.extend({
  format: z.enum(textFormats).optional(),
  chatTemplate: z.string().optional(),
  assistantOnlyLoss: z.boolean().default(true),
  packing: z.boolean().default(true),
  sequenceLength: z.int().min(2).optional(),
  prompts: z.array(z.string().min(1)).max(16).optional(),
  maxNewTokens: z.int().min(1).default(24),
});
type Parameters = z.output<typeof schema>;

/** Fine-tunes a language model on text, on the completions of prompts, or on chats. */
export default defineTraining({
  parameters: schema,
  model: async (tf, parameters) => build(tf, parameters, await modelLength(parameters), parameters.packing),
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: async ({ parameters }) => (await datasets(parameters)).training,
  validation: {
    data: async ({ parameters }) => (await datasets(parameters)).validation,
    onStart: true,
    everyEpochs: 1,
    completions,
  },
});

async function build(tf: Tf, parameters: Parameters, sequenceLength: number, packed: boolean) {
  const { lora, attentionDropout } = parameters;
  return (await openLanguageModel(parameters)).build(tf, { sequenceLength, packed, lora, attentionDropout });
}

async function openLanguageModel(parameters: Parameters) {
  const pretrained = await openModel(parameters);
  const type = String(pretrained.config['model_type']);
  if (type === 'gpt2' || type === 'llama') return pretrained;
  throw modelError(parameters.model, `causal-lm needs a model of type gpt2 or llama, not ${type}`);
}

async function openTokenizer(parameters: Parameters) {
  const { tokenizer } = await openLanguageModel(parameters);
  const { chatTemplate } = parameters;
  return chatTemplate === undefined ? tokenizer : { ...tokenizer, chatTemplate: await loadChatTemplate(chatTemplate) };
}

async function openData(parameters: Parameters) {
  const { data, validationData, format, assistantOnlyLoss } = parameters;
  const options = { tokenizer: await openTokenizer(parameters), format, assistantOnlyLoss };
  const training = await openCorpus(data, options);
  const validation = validationData === undefined ? training : await openCorpus(validationData, options);
  const needed = Math.max(...[training, validation].map(({ corpus }) => lengthFor(corpus)));
  return {
    training,
    validation,
    sequenceLength: parameters.sequenceLength ?? (await withinContext(needed, parameters)),
  };
}

/** Limits of the default length. Plain text loses nothing by being split. */
const [maxTextLength, maxRowLength] = [1024, 4096];

/** The longest row, rounded up to a size that suits tensor cores. */
function lengthFor({ ends, format }: Corpus): number {
  const longest = ends.reduce((most, end, row) => Math.max(most, end - (ends[row - 1] ?? 0) - 1), 1);
  const multiple = longest > 256 ? 64 : 8;
  return Math.min(multiple * Math.ceil(longest / multiple), format === 'text' ? maxTextLength : maxRowLength);
}

async function withinContext(length: number, parameters: Parameters): Promise<number> {
  const { config } = await openLanguageModel(parameters);
  return Math.min(length, Number(config['max_position_embeddings'] ?? config['n_positions']));
}

/** The model is traced several times. */
const modelLengths = new WeakMap<Parameters, Promise<number>>();

async function modelLength(parameters: Parameters): Promise<number> {
  if (parameters.sequenceLength !== undefined) return parameters.sequenceLength;
  // `data` reports its own errors. A job for a cluster must also be validated on a machine that lacks its data.
  const length =
    modelLengths.get(parameters) ??
    openData(parameters).then(
      ({ sequenceLength }) => sequenceLength,
      () => withinContext(maxTextLength, parameters),
    );
  modelLengths.set(parameters, length);
  return await length;
}

/** Splits by row before packing, so that no document is in both parts. */
async function datasets(parameters: Parameters) {
  const { training, validation, sequenceLength } = await openData(parameters);
  const isSplit = parameters.validationData === undefined;
  if (isSplit && training.corpus.ends.length < 2)
    throw new ProgramError('badBatch', `${parameters.data} has only one row; add rows, or set validationData`);
  const samples = ({ corpus, tokenizer }: typeof training, name: string, isHeldOut: boolean) => {
    const includes = (row: number) => !isSplit || (row % validationStride === 0) === isHeldOut;
    const options = { name, tokenizer, sequenceLength, padId: 0, includes };
    return parameters.packing ? packedSamples(corpus, options) : paddedSamples(corpus, options);
  };
  return {
    training: samples(training, 'training data', false),
    validation: samples(validation, 'validation data', true),
  };
}

async function completions(parameters: Parameters): Promise<CompletionOptions> {
  const tokenizer = await openTokenizer(parameters);
  const documents = await validationDocuments(parameters);
  const options: CompletionOptions = {
    model: (tf, sequenceLength) => build(tf, parameters, sequenceLength, false),
    tokenizer,
    prompts: parameters.prompts ?? documents.map(promptOf).filter((prompt) => prompt !== ''),
    maxNewTokens: parameters.maxNewTokens,
  };
  if (documents[0]?.kind !== 'chat') return options;
  const template = new ChatTemplate(tokenizer.chatTemplate!, tokenizer.specialTokens);
  const encode = (content: string) => {
    const text = template.render([{ role: 'user', content }], { add_generation_prompt: true });
    return tokenizer.encode(text, { addSpecialTokens: false });
  };
  return { ...options, tokenizer: { ...tokenizer, encode } };
}

function promptOf(document: Document): string {
  switch (document.kind) {
    case 'text':
      return document.text.trim().slice(0, 80).split(/\s+/, 6).join(' ');
    case 'completion':
      return document.prompt;
    case 'chat':
      return document.messages.find(({ role }) => role === 'user')?.content ?? '';
  }
}

/** The first three. */
async function validationDocuments({ data, validationData, format }: Parameters): Promise<Document[]> {
  const documents: Document[] = [];
  let index = 0;
  for (const file of openFiles(validationData ?? data, textExtensions, {})) {
    for await (const { value } of readRows(file, { columns: columnsOf({ format }), sampleBy: 'line', skip() {} })) {
      format ??= detectFormat(value, {});
      if (validationData === undefined && index++ % validationStride > 0) continue;
      if (documents.push(documentOf(value, format, {})) === 3) return documents;
    }
  }
  return documents;
}
