import { z } from 'zod';
import { ChatTemplate } from '../data/chat/chat-template.ts';
import type { Chat } from '../data/chat/messages.ts';
import { Cells } from '../data/corpus/cells.ts';
import { usesChatTemplate } from '../data/corpus/corpus.ts';
import { type Document, exampleOf, textFormats } from '../data/corpus/documents.ts';
import { fileRows } from '../data/corpus/file-rows.ts';
import { dependsOnRowLength, packedSamples, paddedSamples } from '../data/corpus/samples.ts';
import type { DataPlan } from '../data/plan/data-plan.ts';
import { addSummary, whileWaiting } from '../data/scope.ts';
import type { Tf } from '../engine/tf.ts';
import { quoted } from '../format.ts';
import type { BuildOptions } from '../models/hugging-face/build-model.ts';
import { untrainedMarkers, withTrainedMarkers } from '../models/hugging-face/from-pretrained.ts';
import type { CompletionOptions } from '../program/completions.ts';
import { defineTraining } from '../program/define.ts';
import { buildOptions, checkCombinations, maxSkippedSamples, optimizer, validationSchedule } from './fine-tuning.ts';
import { sourceParameters } from './sources.ts';
import { type OpenedText, openChatTokenizer, openLanguageModel, textData, textParameters } from './text.ts';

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

/** The number of validation rows whose prompts are completed. */
const sampleCount = 3;

const text = textData<Parameters>({
  corpusOptions: async (parameters) => {
    const { format, sampleBy, assistantOnlyLoss } = parameters;
    return { tokenizer: await openChatTokenizer(parameters), format, sampleBy, assistantOnlyLoss };
  },
  settings: async ({ packing }) => ({ packing }),
  async decide(parameters, opened, kept) {
    const hasChats = opened.sources.some(({ corpus, isValidation }) => !isValidation && usesChatTemplate(corpus));
    const find = async () => await untrainedMarkers(await openLanguageModel(parameters), parameters.lora);
    const trainedTokenIds = kept.trainedTokenIds ?? (hasChats ? await whileWaiting(find()) : []);
    return { trainedTokenIds, promptRows: promptRowsOf(opened) };
  },
  async samples(parameters) {
    return ({ corpus }, options) => {
      // Only position ids tell a model where a row ends and the padding begins.
      const needsPositions = dependsOnRowLength(options.tokenizer, options.sequenceLength);
      if (isPacked(parameters)) return packedSamples(corpus, options);
      return needsPositions ? packedSamples(corpus, { ...options, maxDocuments: 1 }) : paddedSamples(corpus, options);
    };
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
    const { shape } = await text.plan(parameters);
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
    const { markers } = await builderOf(context.parameters);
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

async function builderOf(parameters: Parameters) {
  const { trainedTokenIds } = await text.plan(parameters);
  return withTrainedMarkers(await openLanguageModel(parameters), parameters.lora, trainedTokenIds);
}

async function build(tf: Tf, parameters: Parameters, options: BuildOptions) {
  return (await builderOf(parameters)).build(tf, { ...options, ...buildOptions(parameters) });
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

/** Returns the places of the first validation rows of the first source that has any. */
function promptRowsOf({ sources, validation: [part] }: OpenedText): DataPlan['promptRows'] {
  if (part === undefined) return [];
  const { fileIndices, offsets, splitHashes } = part.corpus;
  const source = sources.findIndex(({ files }) => files === part.files);
  const rows = offsets.keys().filter((row) => part.includes(row) && !Number.isNaN(splitHashes[row]));
  return Array.from(rows.take(sampleCount), (row) => ({ source, fileIndex: fileIndices[row]!, offset: offsets[row]! }));
}

/** Reads the plan's `promptRows` again. They get one kind, because the chat template applies to all prompts or none. */
async function validationDocuments(parameters: Parameters): Promise<Document[]> {
  const plan = await text.plan(parameters);
  const { promptRows = [] } = plan;
  if (promptRows.length === 0) return [];
  const { files, options } = (await text.locate(parameters, plan))[promptRows[0]!.source]!;
  const tokenizer = await openChatTokenizer(parameters);
  const template = () => new ChatTemplate(tokenizer.chatTemplate!, tokenizer);
  const documents: Document[] = [];
  for (const [fileIndex, places] of Map.groupBy(promptRows, (place) => place.fileIndex)) {
    for await (const { value, rowFormat, offset } of fileRows(files[fileIndex]!, options)) {
      if (!places.some((place) => place.offset === offset)) continue;
      documents.push(exampleOf(new Cells(value, rowFormat), { ...rowFormat, template }) as Document);
      if (offset === places.at(-1)!.offset) break;
    }
  }
  return documents.filter(({ kind }) => kind === documents[0]!.kind);
}
