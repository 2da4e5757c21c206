import { z } from 'zod';
import { usesChatTemplate } from '../data/corpus/corpus.ts';
import { textFormats } from '../data/corpus/documents.ts';
import { dependsOnRowLength, packedSamples, paddedSamples } from '../data/corpus/samples.ts';
import { addSummary, whileWaiting } from '../data/scope.ts';
import type { Tf } from '../engine/tf.ts';
import { quoted } from '../format.ts';
import type { BuildOptions } from '../models/hugging-face/build-model.ts';
import { untrainedMarkers, withTrainedMarkers } from '../models/hugging-face/from-pretrained.ts';
import { defineTraining } from '../program/define.ts';
import { buildOptions, checkCombinations, maxSkippedSamples, optimizer, validationSchedule } from './fine-tuning.ts';
import { checkPrompts, completionParameters, completionsOf, promptRowsOf } from './sample-completions.ts';
import { sourceParameters } from './sources.ts';
import { openChatTokenizer, openLanguageModel, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  ...sourceParameters(z.enum(textFormats)),
  format: z.enum(textFormats).optional(),
  sampleBy: z.enum(['line', 'document']).optional(),
  chatTemplate: z.string().optional(),
  assistantOnlyLoss: z.boolean().default(true),
  packing: z.boolean().optional(),
  ...completionParameters,
});
type Parameters = z.output<typeof schema>;

const isPacked = ({ packing = true }: Parameters) => packing;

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
  parameters: schema.superRefine(checkCombinations).superRefine(checkPrompts),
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
    rowOutputs: 'crossEntropies',
    completions: (parameters) =>
      completionsOf(parameters, text, (tf, sequenceLength) => build(tf, parameters, { sequenceLength })),
  },
});

async function builderOf(parameters: Parameters) {
  const { trainedTokenIds } = await text.plan(parameters);
  return withTrainedMarkers(await openLanguageModel(parameters), parameters.lora, trainedTokenIds);
}

async function build(tf: Tf, parameters: Parameters, options: BuildOptions) {
  return (await builderOf(parameters)).build(tf, { ...options, ...buildOptions(parameters) });
}
