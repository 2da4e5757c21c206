import { z } from 'zod';
import { pairedSamples } from '../data/corpus/samples.ts';
import { ignoreIndex } from '../data/corpus/sequence.ts';
import type { Tensor, Tf } from '../engine/tf.ts';
import { crossEntropies } from '../graph/loss/cross-entropy.ts';
import { defineTraining, type IndexedDataset } from '../program/define.ts';
import { turnOffDropout } from './dropout.ts';
import { buildOptions, checkCombinations, maxSkippedSamples, optimizer, validationSchedule } from './fine-tuning.ts';
import { openChatTokenizer, openLanguageModel, pairOptions, textData, textParameters } from './text.ts';

const schema = textParameters.extend({
  chatTemplate: z.string().optional(),
  attentionDropout: z.literal(0, 'must be 0, because DPO compares the model with its reference').default(0),
  beta: z.number().positive().default(0.1),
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
  settings: async () => ({ packing: true }),
  samples:
    async ({ beta }) =>
    ({ corpus }, options) =>
      withWeights(pairedSamples(corpus, options), beta),
});

/** Direct preference optimization (Rafailov et al., 2023) with the sigmoid loss, like TRL's `DPOTrainer`. */
export default defineTraining<Parameters, Targets, Logits>({
  parameters: schema.superRefine(checkCombinations),
  model: async (tf, parameters) => {
    const { build, isAdapter } = await openLanguageModel(parameters);
    const { shape } = await data.plan(parameters);
    const options = { ...shape, ...(await pairOptions(parameters, shape.sequenceLength)), ...buildOptions(parameters) };
    // If training starts from a LoRA adapter, keep the adapter unmerged in the reference model. The policy shares the
    // reference model's base weights, and merging would change those weights.
    const referenceLora = isAdapter && options.lora ? { ...options.lora, dropout: 0 } : undefined;
    const reference = build(tf, { ...options, lora: referenceLora });
    const policy = build(tf, options);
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
    const tokens = batchSize * (await data.plan(parameters)).shape.sequenceLength;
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
  },
});

/** Returns reward(chosen) − reward(rejected) for each pair, where the implicit reward is β log(π / π_ref). */
function rewardMargins(tf: Tf, { labels, weights }: Targets, logits: Logits): Tensor {
  const [referenceLosses, policyLosses] = logits.map((each) => crossEntropies(tf, each, labels));
  const logRatios = tf.sub(referenceLosses!, policyLosses!);
  return tf.sum(tf.mul(weights, logRatios), -1);
}

function withWeights(
  { numSamples, getItem, chosenLengths }: ReturnType<typeof pairedSamples>,
  beta: number,
): IndexedDataset {
  return {
    numSamples,
    async getItem(index) {
      const { x, y } = await getItem(index);
      const rejectedStart = chosenLengths[index]!;
      const signedBeta = (at: number) => (at < rejectedStart ? beta : -beta);
      const weights = Float32Array.from(y, (id, at) => (id === ignoreIndex ? 0 : signedBeta(at)));
      return { x, y: { labels: y, weights } };
    },
  };
}
