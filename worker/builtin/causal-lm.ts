import { z } from 'zod';
import { ChatTemplate } from '../data/chat/chat-template.ts';
import type { Chat } from '../data/chat/messages.ts';
import { Cells } from '../data/corpus/cells.ts';
import {
  columnsOf,
  type Document,
  detectFormat,
  exampleOf,
  type TextFormat,
  textFormats,
} from '../data/corpus/documents.ts';
import { dependsOnRowLength, packedSamples, paddedSamples } from '../data/corpus/samples.ts';
import { openFiles } from '../data/files/files.ts';
import { readRows, textExtensions } from '../data/files/rows.ts';
import { addSummary, dataScope } from '../data/scope.ts';
import type { Tf } from '../engine/tf.ts';
import { quoted } from '../format.ts';
import type { BuildOptions } from '../models/hugging-face/build-model.ts';
import { withTrainedMarkers } from '../models/hugging-face/from-pretrained.ts';
import type { CompletionOptions } from '../program/completions.ts';
import { defineTraining } from '../program/define.ts';
import { buildOptions, checkCombinations, maxSkippedSamples, optimizer, validationSchedule } from './fine-tuning.ts';
import { locationOf, sourceParameters } from './sources.ts';
import { openChatTokenizer, openLanguageModel, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  ...sourceParameters(z.enum(textFormats)),
  format: z.enum(textFormats).optional(),
  sampleBy: z.enum(['line', 'document']).optional(),
  chatTemplate: z.string().optional(),
  assistantOnlyLoss: z.boolean().default(true),
  packing: z.boolean().optional(),
  prompts: z.array(z.string().min(1)).max(16).optional(),
  maxNewTokens: z.int().min(1).default(24),
});
type Parameters = z.output<typeof schema>;

const isPacked = ({ packing = true }: Parameters) => packing;

const text = textData<Parameters>({
  corpusOptions: async (parameters) => {
    const { format, sampleBy, assistantOnlyLoss } = parameters;
    return { tokenizer: await openChatTokenizer(parameters), format, sampleBy, assistantOnlyLoss };
  },
  isPacked,
  packsByDefault: ({ packing }) => packing === undefined,
  samples(corpus, options, parameters) {
    if (isPacked(parameters)) return packedSamples(corpus, options);
    // Only position ids tell a model where a row ends and the padding begins.
    if (dependsOnRowLength(options.tokenizer, options.sequenceLength))
      return packedSamples(corpus, { ...options, maxDocuments: 1 });
    return paddedSamples(corpus, options);
  },
});

/** Fine-tunes a language model on text, on the completions of prompts, or on chats. */
export default defineTraining({
  parameters: schema
    .superRefine(checkCombinations)
    .refine(({ validationSplit, prompts }) => validationSplit !== 0 || !prompts?.length, {
      path: ['prompts'],
      error: 'completions need validation; set validationSplit to 1, which holds out one row, or remove prompts',
    }),
  async model(tf, parameters) {
    const { shape } = await text.describe(parameters);
    if (isPacked(parameters)) return await build(tf, parameters, { ...shape, packed: true });
    const hasPositions = dependsOnRowLength(await openChatTokenizer(parameters), shape.sequenceLength);
    return await build(tf, parameters, { ...shape, packed: hasPositions, ...(hasPositions && { maxDocuments: 1 }) });
  },
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer,
  data: async (context) => {
    const dataset = await text.training(context);
    const message = 'validation data: none, and so no completions, as validationSplit is 0';
    if (context.parameters.validationSplit === 0) addSummary(message);
    const { markers } = await builderOf(context.parameters, dataScope().text?.hasChats);
    if (markers.length > 0) {
      const cause = `the base model has not learned the end token ${quoted(markers[0]!)}`;
      addSummary(`${cause}, so LoRA also trains the rows of ${markers.map(quoted).join(', ')}`);
    }
    return dataset;
  },
  maxSkippedSamples,
  validation: {
    data: text.validation,
    onStart: true,
    schedule: validationSchedule,
    completions,
  },
});

async function builderOf(parameters: Parameters, hasChats = false) {
  return await withTrainedMarkers(await openLanguageModel(parameters), { lora: parameters.lora, hasChats });
}

async function build(tf: Tf, parameters: Parameters, options: BuildOptions) {
  const { hasChats } = await text.describe(parameters);
  return (await builderOf(parameters, hasChats)).build(tf, { ...options, ...buildOptions(parameters) });
}

async function completions(parameters: Parameters): Promise<CompletionOptions> {
  const tokenizer = await openChatTokenizer(parameters);
  const documents = await validationDocuments(parameters);
  const options: CompletionOptions = {
    model: (tf, sequenceLength) => build(tf, parameters, { sequenceLength }),
    tokenizer,
    prompts: parameters.prompts ?? documents.map(promptOf).filter((prompt) => prompt !== ''),
    maxNewTokens: parameters.maxNewTokens,
  };
  if (documents[0]?.kind !== 'chat') return options;
  const template = new ChatTemplate(tokenizer.chatTemplate!, tokenizer);
  const encode = (content: string) => {
    // If the prompt comes from a row of the data, render it with that row's system prompt, and with the variables of
    // the row's first trained answer, such as `tools` and `enable_thinking`.
    const chat = documents.find((each) => each.kind === 'chat' && promptOf(each) === content) as Chat | undefined;
    const { turns = [] } = chat ?? {};
    const variables = chat && template.variablesOfFirstAnswer(chat);
    const system = turns.slice(0, 1).flatMap(({ message }) => (/system|developer/.test(message.role) ? message : []));
    const prompt = template.render([...system, { role: 'user', content }], variables, true);
    return tokenizer.encode(prompt, { addSpecialTokens: false });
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
      return document.turns.find(({ message }) => message.role === 'user')?.message.content ?? '';
  }
}

/**
 * Returns the first three validation documents of the first source that has any. Only documents with the same `kind` as
 * the first document are returned, because the chat template is applied either to all prompts or to none.
 */
async function validationDocuments(parameters: Parameters): Promise<Document[]> {
  const { validated } = await text.describe(parameters);
  if (validated === undefined) return [];
  const { source, rowFormat, includes } = validated;
  const { maxRows = Infinity } = source;
  const { sampleBy = 'line' } = parameters;
  const rowOptions = { columns: columnsOf(rowFormat), sampleBy, skip() {} };
  const tokenizer = await openChatTokenizer(parameters);
  let template: ChatTemplate | undefined;
  const isTemplated = (prompt: string, answer: string) =>
    (template ??= new ChatTemplate(tokenizer.chatTemplate!, tokenizer)).isAppliedTo(prompt, answer);
  const documents: Document[] = [];
  let index = 0;
  for (const file of await openFiles(locationOf(source), textExtensions, {}, { isValidation: true })) {
    let detected: TextFormat | undefined;
    for await (const { value, isCsv } of readRows(file, rowOptions)) {
      let example: Document | { kind: 'untrained' };
      try {
        detected ??= detectFormat(value, rowFormat);
        if (detected === undefined) continue;
        example = exampleOf(new Cells(value, { ...rowFormat, isCsv }), detected, {
          ...rowFormat,
          isTemplated,
        }) as typeof example;
      } catch {
        continue; // The dataset counts and reports it.
      }
      if (includes(index) && example.kind !== 'untrained' && example.kind === (documents[0] ?? example).kind)
        documents.push(example);
      index += 1;
      if (documents.length === 3 || index === maxRows) return documents;
    }
  }
  return documents;
}
