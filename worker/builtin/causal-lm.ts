import { z } from 'zod';
import { openFiles } from '../data/shards/files.ts';
import { readDocuments, textExtensions } from '../data/text/documents.ts';
import { textDataset } from '../data/text/text-dataset.ts';
import type { Tf } from '../engine/tf.ts';
import { modelError } from '../model-files/hugging-face/config.ts';
import { defineTraining } from '../program/define.ts';
import { fineTuningParameters, openModel, openSplit, optimizer, validationStride } from './fine-tuning.ts';

const schema = fineTuningParameters.extend({
  format: z.enum(['text', 'prompt-completion']).default('text'),
  sequenceLength: z.int().min(2).default(256),
  prompts: z.array(z.string().min(1)).max(16).optional(),
  maxNewTokens: z.int().min(1).default(24),
});
type Parameters = z.output<typeof schema>;

/** Fine-tunes GPT-2 or Llama on text, or on the completions of prompts. */
export default defineTraining({
  parameters: schema,
  model,
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: ({ parameters }) => dataset('training', parameters),
  validation: {
    data: ({ parameters }) => dataset('validation', parameters),
    onStart: true,
    everyEpochs: 1,
    completions: async (parameters) => ({
      model: (tf, sequenceLength) => model(tf, { ...parameters, sequenceLength }),
      tokenizer: (await openModel(parameters)).tokenizer,
      prompts: parameters.prompts ?? (await samplePrompts(parameters)),
      maxNewTokens: parameters.maxNewTokens,
    }),
  },
});

async function model(tf: Tf, parameters: Parameters) {
  const { sequenceLength, lora, attentionDropout } = parameters;
  return (await openLanguageModel(parameters)).build(tf, { sequenceLength, lora, attentionDropout });
}

async function openLanguageModel(parameters: Parameters) {
  const pretrained = await openModel(parameters);
  const type = String(pretrained.config['model_type']);
  if (type === 'gpt2' || type === 'llama') return pretrained;
  throw modelError(parameters.model, `causal-lm needs a model of type gpt2 or llama, not ${type}`);
}

function columnsOf({ format }: Parameters) {
  return format === 'text' ? {} : { promptColumn: 'prompt', column: 'completion' };
}

async function dataset(split: 'training' | 'validation', parameters: Parameters) {
  const { tokenizer } = await openLanguageModel(parameters);
  const options = { tokenizer, sequenceLength: parameters.sequenceLength, ...columnsOf(parameters) };
  return await openSplit(split, parameters, (files) => textDataset(files, options));
}

/** The first three prompts of the validation data. For text, the first words of three documents. */
async function samplePrompts(parameters: Parameters): Promise<string[]> {
  const { data, validationData } = parameters;
  const prompts: string[] = [];
  let index = 0;
  for (const file of openFiles(validationData ?? data, textExtensions, {})) {
    for await (const { prompt, text } of readDocuments(file, columnsOf(parameters))) {
      if (validationData === undefined && index++ % validationStride > 0) continue;
      if (prompts.push(prompt ?? text.trim().slice(0, 80).split(/\s+/, 6).join(' ')) === 3) return prompts;
    }
  }
  return prompts;
}
