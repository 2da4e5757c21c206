import { z } from 'zod';
import { pairedSamples } from '../data/corpus/samples.ts';
import { ignoreIndex } from '../data/corpus/sequence.ts';
import { isEvaluation } from '../data/plan/data-plan.ts';
import { pairOutcome, sumOf } from '../data/results/outcomes.ts';
import type { ScoredDataset } from '../data/results/row-result.ts';
import { addSummary } from '../data/scope.ts';
import type { Tensor, Tf } from '../engine/tf.ts';
import { ProgramError } from '../errors/program-error.ts';
import { crossEntropies } from '../graph/loss/cross-entropy.ts';
import type { BuildOptions } from '../models/hugging-face/build-model.ts';
import { internalsOf, type PretrainedModel } from '../models/hugging-face/from-pretrained.ts';
import { defineTraining } from '../program/define.ts';
import { turnOffDropout } from './dropout.ts';
import { buildOptions, checkCombinations, maxSkippedSamples, optimizer, validationSchedule } from './fine-tuning.ts';
import { checkPrompts, completionParameters, completionsOf } from './sample-completions.ts';
import { openChatTokenizer, openLanguageModel, pairOptions, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  learningRate: textParameters.shape.learningRate.describe(
    'The peak of the schedule. Default: 0.000001, or 0.00001 with LoRA.',
  ),
  chatTemplate: z
    .string()
    .optional()
    .describe("A `.jinja` file or URL, or another model. Default: the model's own template."),
  attentionDropout: z
    .literal(0, 'must be 0, because DPO compares the model with its reference')
    .default(0)
    .describe("Must be 0. The model's other dropout is off too, but unlike in TRL, `lora.dropout` applies."),
  beta: z.number().positive().default(0.1).describe('How closely the model stays to its reference.'),
  ...completionParameters,
});
type Parameters = z.output<typeof schema>;

/** `weights` is β for the tokens of the chosen answer, −β for the tokens of the rejected answer, and 0 elsewhere. */
type Targets = Record<'labels' | 'weights', Tensor>;
type Logits = [reference: Tensor, policy: Tensor];

const data = textData<Parameters>({
  corpusOptions: async (parameters) => ({
    tokenizer: await openChatTokenizer(parameters),
    format: 'preference',
  }),
  facts: async () => ({ packing: true, completesPrompts: true }),
  async samples(parameters, plan, { corpus, options }) {
    if (isEvaluation(plan)) summarizeReference(await openLanguageModel(parameters));
    return withWeights(pairedSamples(corpus, options), parameters.beta);
  },
});

async function trainsPolicy(parameters: Parameters): Promise<boolean> {
  const plan = await data.planOf(parameters);
  return plan === undefined || !isEvaluation(plan);
}

/** Direct preference optimization (Rafailov et al., 2023) with the sigmoid loss, like TRL's `DPOTrainer`. */
export default defineTraining<Parameters, Targets, Logits>({
  parameters: schema.superRefine(checkCombinations).superRefine(checkPrompts),
  model: async (tf, parameters) => {
    const model = await openLanguageModel(parameters);
    const shape = await data.shapeOf(parameters);
    const options = { ...shape, ...(await pairOptions(parameters, shape.sequenceLength)), ...buildOptions(parameters) };
    const buildBoth = (await trainsPolicy(parameters)) ? buildForTraining : buildForEvaluation;
    const { reference, policy } = buildBoth(tf, model, options);
    reference.name = 'reference';
    reference.trainable = false;
    policy.name = 'policy';
    const inputs = policy.inputNames.map((name) => tf.input({ name, shape: [shape.sequenceLength], dtype: 'int32' }));
    // Dropout would make the policy and the reference differ even when their weights are equal.
    await turnOffDropout([reference, policy]);
    const outputs = [reference, policy].map((model) => model.apply(inputs));
    return tf.model({ inputs, outputs: outputs as typeof inputs });
  },
  loss: (tf, y, logits) => tf.mean(tf.softplus(tf.neg(rewardMargins(tf, y, logits)))),
  optimizer: (parameters) =>
    optimizer({ ...parameters, learningRate: parameters.learningRate ?? (parameters.lora ? 1e-5 : 1e-6) }),
  data: data.training,
  exampleTargets: async ({ parameters, batchSize }) => {
    const tokens = batchSize * (await data.shapeOf(parameters)).sequenceLength;
    return { y: { labels: new Int32Array(tokens), weights: new Float32Array(tokens) } };
  },
  maxSkippedSamples,
  validation: {
    data: data.validation,
    metrics: [
      {
        rewardAccuracy: (tf, y, logits) => tf.mean(tf.cast(tf.greater(rewardMargins(tf, y, logits), 0), 'float32')),
        rewardMargin: (tf, y, logits) => tf.mean(rewardMargins(tf, y, logits)),
      },
    ],
    onStart: true,
    schedule: validationSchedule,
    rowOutputs: 'crossEntropies',
    completions: (parameters) => completionsOf(parameters, data, (tf, length) => buildPolicy(tf, parameters, length)),
  },
});

/** Builds the policy alone, to generate text. Its weights have the same names as in the model with the reference. */
async function buildPolicy(tf: Tf, parameters: Parameters, sequenceLength: number) {
  const model = await openLanguageModel(parameters);
  const options = { sequenceLength, ...buildOptions(parameters) };
  return model.build(tf, (await trainsPolicy(parameters)) ? options : evaluationOptions(model, options));
}

/** The reference is the model that training starts from. */
function buildForTraining(tf: Tf, { build, isAdapter }: PretrainedModel, options: BuildOptions) {
  // An adapter stays unmerged in the reference model, because merging would change the base weights that both share.
  const lora = isAdapter && options.lora ? { ...options.lora, dropout: 0 } : undefined;
  return { reference: build(tf, { ...options, lora }), policy: build(tf, options) };
}

/** The reference is the model that the adapter's training has started from. Both share the base model's weights. */
function buildForEvaluation(tf: Tf, model: PretrainedModel, given: BuildOptions) {
  const { hasAdapter, build } = referenceOf(model);
  const options = evaluationOptions(model, given);
  return {
    reference: build(tf, { ...options, lora: hasAdapter ? options.lora : undefined }),
    policy: model.build(tf, options),
  };
}

function evaluationOptions(model: PretrainedModel, given: BuildOptions): BuildOptions {
  const quantization = given.quantization ?? internalsOf(model).lineage.quantization;
  return { ...given, quantization, lora: { ...given.lora, dropout: 0 } };
}

function referenceOf(model: PretrainedModel) {
  const { reference } = internalsOf(model);
  if (reference !== undefined) return reference;
  const problem = 'dpo evaluates only LoRA adapters, because a whole model would need a second model as its reference';
  const advice =
    'the last validation of its training has the rewards; for its loss on new chats, evaluate it with causal-lm';
  throw new ProgramError('badOption', `${problem}; ${advice}`);
}

function summarizeReference(model: PretrainedModel): void {
  const { hasAdapter } = referenceOf(model);
  const { trainedData, lowestTrainedHash } = internalsOf(model).lineage;
  const reference = hasAdapter ? 'the adapter that DPO has started from' : 'the base model without the adapter';
  const isUnrecorded = !hasAdapter && trainedData === undefined && lowestTrainedHash !== undefined;
  const problem = `the reference is ${reference}, because a model of Hayate 0.8 or older does not record its own`;
  const warning = `${problem}; if DPO has continued an adapter, the rewards include what that adapter had learned`;
  addSummary(`reference: ${reference}`, isUnrecorded ? warning : undefined);
}

/** Returns reward(chosen) − reward(rejected) for each pair, where the implicit reward is β log(π / π_ref). */
function rewardMargins(tf: Tf, { labels, weights }: Targets, logits: Logits): Tensor {
  const [referenceLosses, policyLosses] = logits.map((each) => crossEntropies(tf, each, labels));
  const logRatios = tf.sub(referenceLosses!, policyLosses!);
  return tf.sum(tf.mul(weights, logRatios), -1);
}

function withWeights(
  { numSamples, getItem, chosenLengths, lengthOf, rowOf }: ReturnType<typeof pairedSamples>,
  beta: number,
): ScoredDataset {
  return {
    numSamples,
    rowsOf({ index, outputs: [reference, policy] }) {
      const rewardOf = (start: number, end: number) =>
        beta * (sumOf(reference!.subarray(start, end)) - sumOf(policy!.subarray(start, end)));
      const rejectedStart = chosenLengths[index]!;
      return [
        { ...rowOf(index), outcome: pairOutcome(rewardOf(0, rejectedStart), rewardOf(rejectedStart, lengthOf(index))) },
      ];
    },
    async getItem(index) {
      const { x, y } = await getItem(index);
      const rejectedStart = chosenLengths[index]!;
      const signedBeta = (at: number) => (at < rejectedStart ? beta : -beta);
      const weights = Float32Array.from(y, (id, at) => (id === ignoreIndex ? 0 : signedBeta(at)));
      return { x, y: { labels: y, weights } };
    },
  };
}
